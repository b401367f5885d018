/** The calls behind `midonet cluster`. The agent does the work, so interrupting a command leaves nothing half done. */
import { setTimeout as sleep } from 'node:timers/promises'
import type {
  ClusterEvent,
  ClusterRequest,
  ClusterResult,
  ClusterStatus,
} from '../../api/cluster.ts'
import { escapeLines } from '../../text/escape.ts'
import { hasCode } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import { CliError } from '../error.ts'
import { type AgentOptions, readLocalStatus, withAgent } from './agent-command.ts'
import { summaryOf } from './cluster-view.ts'
import { CommandError } from './error.ts'

const limits = {
  /** How long a command waits for an agent that is restarting or busy, and for one that is not running. */
  changeMs: 180_000,
  absentMs: 8_000,
  /** The cluster itself waits a minute for hosts that are down. */
  writeBackMs: 90_000,
  pollMs: 100,
} as const

/** The operations that start a new generation, to which the hosts write their containers back. */
const renewing: ReadonlySet<string> = new Set([
  'restore',
  'recover',
  'rotate',
  'follow',
  'reconnect',
])

/** Runs operations that may restart the agent, and prints the resulting state. */
export async function change(...requests: readonly ClusterRequest[]): Promise<void> {
  let status = await waitForAgent(limits.absentMs)
  for (const request of requests) status = await changeOnce(request, status)
  console.log(
    status.cluster === undefined ? 'This host is a single host.' : summaryOf(status.cluster),
  )
}

async function changeOnce(request: ClusterRequest, before: ClusterStatus): Promise<ClusterStatus> {
  const { restarts, repeats } = await operate(request)
  if (restarts !== true)
    return request.operation === 'reconnect' ? waitForAgent(limits.changeMs) : before
  progress('restarting the agent; containers keep running')
  const after = await waitForAgent(limits.changeMs, before)
  if (after.failure !== undefined) throw new CommandError(`${after.failure}; repeat the command`)
  if (after.mode !== (request.operation === 'leave' || repeats === true ? 'single' : 'member'))
    throw new CommandError('the agent was stopped before it had finished; repeat the command')
  if (after.warning !== undefined) progress(`warning: ${after.warning}`)
  if (repeats === true) return changeOnce(request, after)
  if (renewing.has(request.operation)) await waitForHosts()
  return after
}

/** Waits until the other hosts have written their containers back, so that new containers can start. */
async function waitForHosts(): Promise<void> {
  progress('waiting for the other hosts to write their containers back')
  for (const endMs = performance.now() + limits.writeBackMs; ; await sleep(5 * limits.pollMs)) {
    const { problemDetails } = await withAgent({}, readLocalStatus)
    const problem = problemDetails.find(({ code }) => /^(store|etcd)-/.test(code))
    if (problem === undefined) return
    if (performance.now() > endMs) return progress(`warning: ${problem.message}`)
  }
}

/** Waits until the agent is ready and idle. With `before`, it must be the successor of that agent. */
async function waitForAgent(absentMs: number, before?: ClusterStatus): Promise<ClusterStatus> {
  const begunMs = performance.now()
  let seenMs = begunMs
  for (; performance.now() - begunMs < limits.changeMs; await sleep(limits.pollMs))
    try {
      const status = await readCluster({})
      seenMs = performance.now()
      if (status.isChanging || status.agentStarted === before?.agentStarted) continue
      if (before === undefined || (await withAgent({}, readLocalStatus)).ready) return status
    } catch (error) {
      // An agent that takes long to start, for example without a quorum, lets the request time out.
      if (error instanceof CliError && error.cause === 'TIMEOUT') {
        seenMs = performance.now()
        continue
      }
      const isAbsent = error instanceof CliError && error.code === 'UNREACHABLE'
      const isDenied = hasCode(fieldsOf(error).cause, 'EACCES')
      if (!isAbsent || isDenied || performance.now() - seenMs > absentMs) throw error
    }
  throw new CommandError(
    'the agent has not finished in time; check its log, and repeat the command',
  )
}

/** Reads the agent's view of its cluster. */
export function readCluster(options: AgentOptions): Promise<ClusterStatus> {
  return withAgent(
    options,
    async (client) => (await client.call('GET', '/cluster')) as ClusterStatus,
  )
}

/** Runs an operation, and prints its progress. */
export async function operate(request: ClusterRequest): Promise<ClusterResult> {
  let last: ClusterEvent = {}
  await withAgent({}, (client) =>
    client.stream('/cluster', request, (event) => {
      last = event as ClusterEvent
      if (last.progress !== undefined) progress(last.progress)
    }),
  )
  if (last.result !== undefined) return last.result
  throw new CommandError(last.error ?? 'the agent has stopped; start it, and repeat the command')
}

function progress(line: string): void {
  console.error(escapeLines(line))
}
