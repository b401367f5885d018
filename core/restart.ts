/** The end of an agent: an exit, or its replacement with a new agent in the same process. */
import { replaceProcess } from '../datapath/linux/exec.ts'
import { errorMessage, withTimeout } from '../values/error.ts'

/** The variable that passes the outcome of a handover to the next agent. */
const outcomeVariable = '_MIDONET_HANDOVER'
/** The time limits for the shutdown. A handover needs the store, which may wait for an unreachable etcd. */
const limits = { closeMs: 8_000, beforeHandoverMs: 60_000, longestTimerMs: 2 ** 31 - 1 } as const

/** The result of the work between the previous agent and this one. */
export interface Outcome {
  readonly failure?: string
  readonly warning?: string
}

/** Ends the agent. */
export interface Stopper {
  /** Shuts down once, and exits within 8 s. */
  exit(status: number): Promise<void>
  /** Shuts down, runs `handover`, and starts a new agent. The process id stays, so no supervisor is needed. */
  restart(handover?: () => Promise<string | undefined>): Promise<void>
}

/** Returns the outcome that the previous agent has passed. */
export function takeOutcome(): Outcome {
  const text = process.env[outcomeVariable]
  delete process.env[outcomeVariable]
  return text === undefined ? {} : JSON.parse(text)
}

/** Installs the signal handlers. */
export function createStopper(close: () => Promise<void>): Stopper {
  let state: 'running' | 'restarting' | 'exiting' = 'running'
  let closed: Promise<void> | undefined
  const shutDown = (ms: number) => {
    closed ??= close()
    return withTimeout(ms, closed, () => new Error('the agent did not stop in time'))
  }
  const logFailure = (error: unknown) => void console.error(`midonet: ${errorMessage(error)}`)
  const stopper: Stopper = {
    async exit(status) {
      if (state === 'exiting') return
      state = 'exiting'
      await shutDown(limits.closeMs).catch(logFailure)
      process.exit(status)
    },
    async restart(handover) {
      if (state !== 'running') return
      state = 'restarting'
      // The event loop must not run empty while everything is closed.
      setTimeout(() => {}, limits.longestTimerMs)
      // A handover moves the store, so it must not run unless everything has closed.
      const done =
        handover === undefined
          ? shutDown(limits.closeMs).then(() => undefined, logFailure)
          : shutDown(limits.beforeHandoverMs).then(handover)
      const outcome: Outcome = await done.then(
        (warning) => (warning === undefined ? {} : { warning }),
        (error) => ({ failure: errorMessage(error).slice(0, 16_384) }),
      )
      if (state !== 'restarting') return
      console.error(`midonet: ${outcome.failure ?? 'restarting with the new state of the cluster'}`)
      process.env[outcomeVariable] = JSON.stringify(outcome)
      replaceProcess(process.execPath, [...process.execArgv, ...process.argv.slice(1)])
    },
  }
  process.on('SIGTERM', () => void stopper.exit(0))
  process.on('SIGINT', () => void stopper.exit(0))
  return stopper
}
