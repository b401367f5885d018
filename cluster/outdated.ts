/**
 * The refusal of agents that are older than the latest release. A member calls the other agents instead of reading the
 * store, because it must know before it starts its etcd or migrates a file.
 */
import { formatProblem } from '../problems/index.ts'
import { StoreError } from '../topology/error.ts'
import { oldestPeer } from '../topology/host-format.ts'
import { sourceFor } from './checks.ts'
import { refuse } from './error.ts'
import { type MemberView, trustOf, withEtcd } from './host.ts'
import { knownAddresses } from './membership.ts'
import { callHost, orNothing } from './protocol.ts'
import { type HostRecord, readRecords } from './registry.ts'
import { ports } from './roster.ts'

/** A host that is down delays every start by this time. */
const connectMs = 1_000

type Starting = Pick<MemberView, 'host' | 'membership'>

/** Rejects a start or a join beside the outdated agents of some hosts. @throws ApiError unless there is none */
export function refuseOutdated(names: readonly string[]): void {
  if (names.length === 0) return
  refuse(
    formatProblem({
      code: 'agent-unsupported',
      hosts: names.toSorted(),
      version: oldestPeer.version,
    }),
  )
}

/** Checks the agents at the addresses in the roster. It changes nothing. @throws ApiError */
export async function checkOtherAgents(member: Starting): Promise<void> {
  const { host, membership } = member
  const learners = membership.roster.members.filter(({ isVoter }) => !isVoter)
  const addresses = new Set([
    ...knownAddresses(membership, host.hostId),
    ...learners.map(({ address }) => address),
  ])
  const ask = async (address: string) => {
    if ((await sourceFor(address, ports.service, connectMs)) === undefined) return []
    const response = await orNothing(callHost(address, 'candidate', {}, trustOf(member)))
    if (response === undefined || response.host === host.hostId) return []
    return (response.format ?? 0) < oldestPeer.format ? [{ id: response.host, address }] : []
  }
  const outdated = (await Promise.all([...addresses].map(ask))).flat()
  if (outdated.length === 0) return
  const records = await readHosts(member)
  refuseOutdated(
    outdated.map(({ id, address }) => records.find((record) => record.id === id)?.name ?? address),
  )
}

/** The records only supply names. The cluster may have no quorum without this host. */
async function readHosts({ host, membership }: Starting): Promise<readonly HostRecord[]> {
  try {
    return (await withEtcd(host, membership, readRecords)).host
  } catch (error) {
    if (error instanceof StoreError) return []
    throw error
  }
}
