/** The calls behind `midonet cluster`. The agent does the work, so interrupting a command leaves nothing half done. */
import { setTimeout as sleep } from 'node:timers/promises'
import type {
  ClusterEvent,
  ClusterRequest,
  ClusterResult,
  ClusterStatus,
} from '../../api/cluster.ts'
import { escapeLines } from '../../text/escape.ts'
import { CliError } from '../error.ts'
import { type AgentOptions, readStatus, withAgent } from './agent-command.ts'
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

/** Runs an operation that may restart the agent, and prints the resulting state. */
export async function change(request: ClusterRequest): Promise<void> {
  const before = await waitForAgent(limits.absentMs)
  const { restarts } = await operate(request)
  if (restarts === true) progress('restarting the agent; containers keep running')
  const after = restarts === true ? await waitForAgent(limits.changeMs, before) : before
  if (restarts === true && after.failure !== undefined)
    throw new CommandError(`${after.failure}; repeat the command`)
  if (restarts === true && after.mode !== (request.operation === 'leave' ? 'single' : 'member'))
    throw new CommandError('the agent was stopped before it had finished; repeat the command')
  if (restarts === true && after.warning !== undefined) progress(`warning: ${after.warning}`)
  if (restarts === true && ['restore', 'recover'].includes(request.operation)) await waitForHosts()
  console.log(
    after.cluster === undefined ? 'This host is a single host.' : summaryOf(after.cluster),
  )
}

/** Waits until the other hosts have written their containers back, so that new containers can start. */
async function waitForHosts(): Promise<void> {
  progress('waiting for the other hosts to write their containers back')
  for (const endMs = performance.now() + limits.writeBackMs; ; await sleep(5 * limits.pollMs)) {
    const { problemDetails = [] } = await withAgent({}, readStatus)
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
      if (before === undefined || (await withAgent({}, readStatus)).ready) return status
    } catch (error) {
      // An agent that takes long to start, for example without a quorum, lets the request time out.
      if (error instanceof CliError && error.cause === 'TIMEOUT') {
        seenMs = performance.now()
        continue
      }
      const isAbsent = error instanceof CliError && error.code === 'UNREACHABLE'
      const isDenied = Object(Object(error).cause).code === 'EACCES'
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
