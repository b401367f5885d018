/**
 * Changes of the roster. Any member can write to etcd, so a voter builds only on a roster that the authority has
 * signed, and never on an older one than its own.
 */
import { hostname } from 'node:os'
import { obsoleteKeys } from '../../migrations/cluster-ledger.ts'
import type { EtcdCalls } from '../../topology/store/etcd/client.ts'
import type { Comparison, Operation } from '../../topology/store/etcd/message.ts'
import { type Authority, readAuthority, readCredentials } from '../credentials.ts'
import { unavailable } from '../error.ts'
import { type ClusterDependencies, type MemberView, trustOf, withEtcd } from '../host.ts'
import { callHost, orNothing } from '../protocol.ts'
import * as registry from '../registry.ts'
import {
  isNewer,
  type KnownToken,
  type Ledger,
  limits,
  type Roster,
  rosterSchema,
} from '../roster.ts'
import { isSigned, signRoster } from './signature.ts'

/** The attempts at a change while other voters make theirs. */
const attemptsMax = 30
/** The most versions by which a voter overtakes a stored roster that the authority has not signed. */
const leadMax = 100

/** Returns the authority. Its absence is not a refusal, so a caller tries another voter. @throws ApiError */
export function authorityOf({ files }: ClusterDependencies): Authority {
  return readAuthority(files) ?? unavailable(`${hostname()} is not a voter`)
}

/** Returns the newest roster that a member can trust: its own, or the one in etcd. */
export function newestRoster(
  { host, membership: { roster: own } }: Pick<MemberView, 'host' | 'membership'>,
  records: registry.Records,
): Roster {
  const stored = records.roster[0]?.roster
  const { ca } = readCredentials(host.files)
  return stored !== undefined && isNewer(stored, own) && isSigned(stored, ca) ? stored : own
}

/** A change of the roster, and of the records that go with it. */
export class RosterDraft {
  readonly records: registry.Records
  readonly base: Roster
  members: Roster['members']
  contacts: Roster['contacts']
  ledger: Ledger
  readonly #member: MemberView
  readonly #revoked: Set<string>
  readonly #conditions: Comparison[] = []
  readonly #operations: Operation[] = []

  constructor(member: MemberView, records: registry.Records) {
    this.#member = member
    this.records = records
    this.base = newestRoster(member, records)
    const { members, contacts, ledger, revoked } = registry.completeRoster(this.base, records)
    this.members = members
    this.contacts = contacts
    this.ledger = ledger
    this.#revoked = new Set(revoked)
  }

  /** The tokens that have not expired. */
  get tokens(): readonly KnownToken[] {
    return this.ledger.tokens.filter(({ expiresMs }) => expiresMs > Date.now())
  }

  set tokens(tokens: readonly KnownToken[]) {
    this.ledger = { ...this.ledger, tokens: [...tokens] }
  }

  /** Whether the list of revocations has room for all keys and one more. A full list would forget the oldest. */
  get canRevokeAnother(): boolean {
    return this.#revoked.size + this.ledger.hosts.length < limits.revoked
  }

  isRevoked(serial: string): boolean {
    return this.#revoked.has(serial)
  }

  /** Revokes the certificates of a key for good. */
  revoke(serial: string): void {
    const hosts = this.ledger.hosts.filter((host) => host.serial !== serial)
    this.ledger = { ...this.ledger, hosts }
    this.#revoked.add(serial)
  }

  /** Writes or deletes a host's record, unless it changes in the meantime. */
  setHost(id: string, record: registry.HostRecord | undefined): void {
    this.#conditions.push(registry.unchanged(this.records, 'host', id))
    this.#operations.push(record ? registry.put('host', record) : registry.remove('host', id))
  }

  /** Commits the draft, and adopts the new roster. @throws StoreError; ApiError on a host without the authority */
  async commit(client: Pick<EtcdCalls, 'txn'>): Promise<'unchanged' | 'done' | 'conflict'> {
    const { base, members, contacts, ledger, records } = this
    const { signature: _, ...before } = base
    const revoked = [...this.#revoked].slice(-limits.revoked)
    const next = { ...before, members, contacts, revoked, ledger }
    const isChanged = textOf(next) !== textOf(before)
    const obsolete = obsoleteKeys(records.entries).map((key) => ({ delete: key }))
    const operations = [...this.#operations, ...obsolete]
    const stored = records.roster[0]?.roster
    const isStale = stored === undefined || textOf(stored) !== textOf(base)
    if (!isChanged && !isStale && operations.length === 0) return 'unchanged'
    const roster = isChanged || isStale ? this.#sign(next) : undefined
    const { succeeded } = await client.txn(
      [...this.#conditions, registry.unchanged(records, 'roster', 'current')],
      [...operations, ...(roster === undefined ? [] : [registry.putRoster(roster)])],
    )
    if (succeeded && roster !== undefined) this.#member.adopt(roster)
    return succeeded ? 'done' : 'conflict'
  }

  #sign(roster: Roster): Roster {
    const stored = this.records.roster[0]?.roster
    const lead = stored?.generation === roster.generation ? stored.version - roster.version : 0
    const version = roster.version + Math.min(Math.max(lead, 0), leadMax) + 1
    return signRoster({ ...roster, version }, authorityOf(this.#member.host).key)
  }
}

function textOf(roster: Roster): string {
  return JSON.stringify(rosterSchema.parse(roster))
}

/** Applies a change, which must be safe to repeat, and returns its result. @throws StoreError; ApiError */
export async function amendRoster<T>(
  member: MemberView,
  change: (draft: RosterDraft) => T | Promise<T>,
): Promise<T> {
  const { host, membership } = member
  const result = await withEtcd(host, membership, async (client) => {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const draft = new RosterDraft(member, await registry.readRecords(client))
      const value = await change(draft)
      if ((await draft.commit(client)) !== 'conflict') return value
    }
    return unavailable('other hosts keep changing the cluster')
  })
  // The other voters must not depend on etcd's copy, which any member can replace with an older one.
  const { roster } = member.membership
  if (roster !== membership.roster)
    await Promise.all(
      roster.members
        .filter((member) => member.host !== host.hostId && member.isVoter && !member.isDown)
        .map(({ address }) => orNothing(callHost(address, 'roster', { roster }, trustOf(member)))),
    )
  return result
}
