/** The controller's part in the roster: it mirrors etcd's members, and ends the access of hosts that are gone. */
import type { Store } from '../../topology/store/store.ts'
import { removeHost } from '../hosts/removal.ts'
import { isVoterIn, limits, type Roster } from '../roster.ts'
import { endTokensOf, revokeHost } from './amendment.ts'
import type { RosterDraft } from './draft.ts'

/** The time after which the certificate of an unfinished join is revoked. */
const joiningMs = 600_000

/** Updates the members and what follows from them. */
export function refreshRoster(draft: RosterDraft, members: Roster['members']): void {
  const { records, ledger } = draft
  draft.members = members
  draft.contacts = records.host
    .filter(({ id, state }) => state === 'member' && !members.some(({ host }) => host === id))
    .slice(0, limits.contacts)
    .map(({ address }) => address)
  const voters = { ...draft.base, members }
  const hosts = ledger.hosts
    .filter(({ serial }) => !draft.isRevoked(serial))
    .map((host) => (isVoterIn(voters, host.id) ? { ...host, hadKey: true } : host))
  draft.ledger = { ...ledger, hosts, tokens: [...draft.tokens] }
}

/** Revokes one host that is gone and has no seat. Returns whether it has found one. */
export async function pruneHost(draft: RosterDraft, store: Store): Promise<boolean> {
  const { records, members, ledger } = draft
  const recordOf = (id: string) => records.host.find((record) => record.id === id)
  const isRemoved = (id: string) => store.get('removedHost', id) !== undefined
  const isGone = (id: string) => {
    const record = recordOf(id)
    if (members.some(({ host }) => host === id)) return false
    if (record === undefined || isRemoved(id)) return isRemoved(id)
    const isAbandoned = record.state === 'joining' && Date.now() - record.sinceMs > joiningMs
    // A host whose earlier key is revoked may have joined again.
    const hasKey = ledger.hosts.some((host) => host.id === id)
    return isAbandoned || (draft.isRevoked(record.serial) && !hasKey)
  }
  const gone = [...records.host, ...ledger.hosts].map(({ id }) => id).find(isGone)
  if (gone === undefined) return false
  // The host may have joined again, which the replica shows only after it has caught up.
  await store.check(() => {})
  if (!isGone(gone)) return true
  // A host that leaves can lose its access before it has deleted all its objects.
  if (isRemoved(gone) && store.get('host', gone) !== undefined)
    await removeHost(store, gone, { force: true })
  const record = recordOf(gone)
  if (isRemoved(gone) && record?.state !== 'leaving') endTokensOf(draft, gone)
  // The ledger of a backup lacks a host that has joined and was removed since.
  const isListed = ledger.hosts.some(({ id, serial }) => id === gone || serial === record?.serial)
  if (record !== undefined && !isListed) draft.revoke(record.serial)
  revokeHost(draft, gone)
  return true
}
