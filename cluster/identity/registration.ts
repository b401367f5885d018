/** This host's record in the registry. */
import { hostname } from 'node:os'
import { formatRead } from '../../topology/host-format.ts'
import { ownIdentity } from '../credentials.ts'
import { type ClusterDependencies, type MemberView, withEtcd } from '../host.ts'
import { type ClusterMembership, publicAddressOf } from '../membership.ts'
import { type HostRecord, put, readRecords, unchanged } from '../registry.ts'
import { hasTwinAt } from './twin.ts'

type Placed = Pick<ClusterMembership, 'address' | 'subnet' | 'advertised' | 'moves'>

/** Returns this host's record. */
export function ownRecord(
  { hostId: id, files }: ClusterDependencies,
  place: Placed,
  state: HostRecord['state'] = 'member',
): HostRecord {
  const { serial, noVote } = ownIdentity(files)
  const { moves = 0 } = place
  const address = publicAddressOf(place)
  return {
    id,
    name: hostname(),
    address,
    serial,
    state,
    sinceMs: Date.now(),
    format: formatRead,
    noVote,
    moves,
  }
}

/** Writes this host's record. @throws StoreError */
export async function register(
  host: ClusterDependencies,
  membership: ClusterMembership,
  state: HostRecord['state'] = 'member',
): Promise<void> {
  const record = ownRecord(host, membership, state)
  await withEtcd(host, membership, (client) => client.txn([], [put('host', record)]))
}

/**
 * Writes this host's record unless it is right. The result is `superseded` if an operator has given the identity to
 * another machine, which runs. @throws StoreError
 */
export function keepRecord({
  host,
  membership,
}: MemberView): Promise<'kept' | 'written' | 'conflict' | 'superseded'> {
  return withEtcd(host, membership, async (client) => {
    const records = await readRecords(client)
    const found = records.host.find(({ id }) => id === host.hostId)
    const wanted = ownRecord(host, membership)
    const fields = ['name', 'address', 'serial', 'state', 'format', 'noVote', 'moves'] as const
    if (fields.every((name) => found?.[name] === wanted[name])) return 'kept'
    const isLater = found?.address !== wanted.address && (found?.moves ?? 0) > (wanted.moves ?? 0)
    if (found !== undefined && isLater && (await hasTwinAt(host.files, found.address)))
      return 'superseded'
    const condition = unchanged(records, 'host', host.hostId)
    return (await client.txn([condition], [put('host', wanted)])).succeeded ? 'written' : 'conflict'
  })
}
