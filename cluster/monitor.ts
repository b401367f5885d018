/**
 * The one verdict on a cluster. It adds what a member finds out about the other hosts to the registry of problems,
 * from which `midonet status`, `midonet cluster status` and the metrics all read.
 *
 * The members of etcd are asked when a command checks, and periodically only while something is wrong. Otherwise the
 * roster, in which the leader marks the voters that are down, is enough.
 */

import type { ClusterHostStatus, MemberStatus, TunnelStatus } from '../api/cluster.ts'
import type { Core } from '../core/core.ts'
import type { PathStatus } from '../forwarder/path-probe.ts'
import { describeProblems, type Problem } from '../problems/index.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Reader, Store } from '../topology/store/store.ts'
import { encryptedZone } from '../topology/tunnel.ts'
import type { Member } from './member.ts'
import { describeCluster } from './status.ts'
import { readPaths, TunnelSurvey } from './tunnel-survey.ts'
import { transportOf, tunnelRemedy, zoneBetween } from './tunnels.ts'

const limits = {
  /** The interval of the loop. */
  surveyMs: 5_000,
} as const

/** The codes of the problems that concern the cluster. The others concern only this host's containers. */
const clusterCodes = [
  /^(cluster|store|etcd|replica|write-back|underlay|encryption|tunnel|path-mtu)-/,
  /^(host-(id-shared|removed|replaced|unreachable)|forwarding-stopped)$/,
] as const

/** The cluster's section of the status. It needs no request to another host. */
export interface ClusterSummary {
  readonly hasQuorum: boolean
  readonly voters: number
  readonly workingVoters: number
  /** The time of the last snapshot, if this host is a voter and has one. */
  readonly snapshotTime: string | undefined
}

type Survey = Pick<MemberStatus, 'hasQuorum' | 'voters' | 'hosts' | 'lastSnapshot'>
type Dependencies = Pick<Core, 'store' | 'hostId' | 'forwarding' | 'queries'>

/** The verdict of one member. */
export class ClusterMonitor {
  readonly #scope: Scope
  readonly #member: Member
  readonly #dependencies: Dependencies
  readonly #tunnels: TunnelSurvey
  #survey: Survey | undefined

  constructor(scope: Scope, member: Member, dependencies: Dependencies) {
    const { store, hostId } = dependencies
    this.#scope = scope
    this.#member = member
    this.#dependencies = dependencies
    const tunnels = new TunnelSurvey(scope, dependencies)
    this.#tunnels = tunnels
    scope.addProblems('the tunnels between other hosts', () => tunnels.problems)
    const loop = scope.loop({
      name: 'cluster-verdict',
      firstMs: limits.surveyMs,
      everyMs: limits.surveyMs,
      pass: async () => {
        await Promise.all([this.#isInDoubt && this.#ask(), tunnels.recheck()])
      },
    })
    scope.addProblems('the other hosts', () =>
      member.isRevoked ? [] : findProblems(store, hostId, this.#survey, this.#downVoters),
    )
    const check = async () => {
      const results = await Promise.allSettled([this.#ask(), tunnels.probeOwn(), tunnels.recheck()])
      // The loop reports the failure.
      if (results.some(({ status }) => status === 'rejected')) loop.within(0)
    }
    scope.onClose(scope.health.addCheck(check))
  }

  get summary(): ClusterSummary {
    const { membership, snapshots, host } = this.#member
    const voters = membership.roster.members.filter(({ isVoter }) => isVoter)
    const down = this.#downVoters
    const isVoter = voters.some((voter) => voter.host === host.hostId)
    return {
      hasQuorum: this.#survey?.hasQuorum ?? this.#dependencies.store.problem === undefined,
      voters: voters.length,
      workingVoters: voters.length - down.size,
      snapshotTime: isVoter ? snapshots.last?.time : undefined,
    }
  }

  /** Probes the tunnels between all hosts, and waits for the results. */
  async probeTunnels(): Promise<void> {
    await Promise.all([this.#tunnels.probeOwn(), this.#tunnels.probeOthers()])
  }

  /** Adds the tunnels and the problems to a result of `describeCluster`. */
  async complete(status: MemberStatus): Promise<MemberStatus> {
    const { store, hostId, forwarding } = this.#dependencies
    const { unchecked } = this.#tunnels
    this.#survey = status
    const [paths, problems] = await Promise.all([
      readPaths(forwarding),
      this.#scope.health.problems(),
    ])
    const withTunnel = (host: ClusterHostStatus): ClusterHostStatus => {
      if (host.isLocal) return host
      const tunnel = describeTunnel(store, hostId, host.id, paths)
      return { ...host, tunnel, unreachable: this.#tunnels.unreachableFrom(host.id) }
    }
    return {
      ...status,
      ...(unchecked.length > 0 && { unchecked }),
      hosts: status.hosts.map(withTunnel),
      problems: describeProblems(problems.filter(isAboutCluster)),
    }
  }

  /** The ids of the voters that do not work, according to the leader or to the last survey. */
  get #downVoters(): ReadonlySet<string> {
    const failed = this.#survey?.hosts.filter(hasFailedEtcd).map(({ id }) => id) ?? []
    const { members } = this.#member.membership.roster
    const down = members.filter(
      (member) => member.isVoter && (member.isDown || failed.includes(member.host)),
    )
    return new Set(down.map(({ host }) => host))
  }

  get #isInDoubt(): boolean {
    if (this.#member.isRevoked) return false
    const hasProblem = this.#dependencies.store.problem !== undefined || this.#downVoters.size > 0
    return hasProblem || this.#survey?.hasQuorum !== true
  }

  async #ask(): Promise<void> {
    try {
      this.#survey = await describeCluster(this.#member)
    } catch (error) {
      this.#survey = undefined
      throw error
    }
  }
}

function isAboutCluster(problem: Problem): boolean {
  const name = 'task' in problem ? problem.task : problem.code
  return clusterCodes.some((pattern) => pattern.test(name))
}

function hasFailedEtcd({ role, etcd }: ClusterHostStatus): boolean {
  return role === 'voter' && (etcd === 'down' || etcd === 'no-leader')
}

/** Returns the problems of the voters, the agents and the zones. `downVoters` are host ids. */
function findProblems(
  store: Store,
  hostId: string,
  survey: Survey | undefined,
  downVoters: ReadonlySet<string>,
): readonly Problem[] {
  if (survey?.hasQuorum === false) {
    const silent = survey.hosts.filter(({ role, etcd }) => role === 'voter' && etcd === 'down')
    const down = silent.filter(({ isLocal }) => !isLocal).map(({ name }) => name)
    const isOwnDown = down.length < silent.length
    const { voters, lastSnapshot } = survey
    return [
      { code: 'cluster-no-quorum', voters, down, isOwnDown, snapshot: lastSnapshot?.path },
      ...(isOwnDown && voters > 1 ? [{ code: 'cluster-own-etcd-down' } as const] : []),
    ]
  }
  if (store.problem?.code === 'store-unreachable') return []
  return store.list('host').flatMap(({ id, name: host }): readonly Problem[] => {
    const isDownVoter = downVoters.has(id)
    if (id === hostId) return isDownVoter ? [{ code: 'cluster-own-etcd-down' }] : []
    if (store.get('removedHost', id) !== undefined) return []
    if (store.get('hostAlive', id) === undefined)
      return [{ code: isDownVoter ? 'cluster-voter-down' : 'cluster-agent-down', host }]
    return [
      ...(isDownVoter ? [{ code: 'cluster-voter-unreachable', host } as const] : []),
      ...(zoneBetween(store, hostId, id) ? [] : [{ code: 'cluster-no-tunnel', host } as const]),
    ]
  })
}

/** Returns the state of the tunnel from a host to another one. `paths` are the results of its probes. */
export function describeTunnel(
  reader: Reader,
  hostId: string,
  other: string,
  paths: readonly PathStatus[],
): TunnelStatus {
  const zone = zoneBetween(reader, hostId, other)
  if (zone === undefined) return { state: 'none', isEncrypted: false, transport: undefined }
  const path = paths.find(({ host }) => host === other)
  const state = path?.isSilent ? 'down' : path === undefined || path.isPending ? 'unknown' : 'up'
  const tunnel = { isEncrypted: zone.id === encryptedZone, transport: transportOf(zone) }
  return { state, ...tunnel, ...(state === 'down' && { remedy: tunnelRemedy(zone) }) }
}
