/** The refusal to run beside agents that are older than the latest release. They would skip objects of this version. */
import { formatProblem, type Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { until } from '../../runtime/wait.ts'
import { StoreError } from '../../topology/error.ts'
import { oldestPeer, outdatedHosts } from '../../topology/host-format.ts'
import type { Store } from '../../topology/store/store.ts'

/** The store lists a stopped agent until its lease expires. That takes ten seconds, which an election restarts. */
const limits = { expiryMs: 22_000 } as const

/** The dependencies of `rejectOlderAgents`. */
export interface OlderAgentsDependencies {
  readonly store: Store
  readonly hostId: string
  /** The agents run etcd, so it may be unreachable only because they have not started yet. */
  readonly isManaged: boolean
}

/**
 * Fails the start while an older agent is running, and reports one that starts later.
 * @throws StoreError code `FORMAT`
 */
export async function rejectOlderAgents(
  scope: Scope,
  { store, hostId, isManaged }: OlderAgentsDependencies,
): Promise<void> {
  const isUnreachable = () => store.problem?.code === 'store-unreachable'
  const find = (): readonly Problem[] => {
    if (isManaged && isUnreachable()) return []
    const older = outdatedHosts(store, oldestPeer.format).filter(({ id }) => id !== hostId)
    const hosts = older.map(({ name }) => name)
    return hosts.length === 0
      ? []
      : [{ code: 'agent-unsupported', hosts, version: oldestPeer.version }]
  }
  const { signal, clock } = scope
  await until(store, () => find().length === 0, { withinMs: limits.expiryMs, signal, clock })
  const [problem] = find()
  if (problem !== undefined) {
    const doubt = isUnreachable()
      ? 'etcd is unreachable, and must confirm any change since the last contact: '
      : ''
    throw new StoreError('FORMAT', `${doubt}${formatProblem(problem)}`)
  }
  scope.addProblems('the versions of the other agents', find)
}
