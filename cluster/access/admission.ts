/** The voter's side of `join`, and the rule for the addresses in a certificate. */

import { timingSafeEqual } from 'node:crypto'
import { pause } from '../../runtime/wait.ts'
import { escapeControls } from '../../text/escape.ts'
import { canonicalAddress } from '../../topology/cidr.ts'
import { closedPorts } from '../checks.ts'
import { digestOf, type Identity, serialOf } from '../credentials.ts'
import { refuse, unavailable } from '../error.ts'
import { isEncrypted, issueCertificate, type MemberView, withEtcd } from '../host.ts'
import type { RequestOf, ResponseOf } from '../protocol.ts'
import { readRecords } from '../registry.ts'
import { type KnownToken, limits, ports, type Roster } from '../roster.ts'
import type { Caller } from '../service.ts'
import { revokeHost } from './amendment.ts'
import { amendRoster, authorityOf, RosterDraft } from './draft.ts'

/** Unknown tokens cause at most one read of etcd in this time. */
const lookupMs = 500

type Request = RequestOf<'join'>

/**
 * Returns the addresses for a host's certificate. With that of a voter, the host could pose as that voter, so it must
 * call from there, as a host does that has taken over the address. @throws ApiError
 */
export function entitledAddresses(
  { members }: Roster,
  id: string,
  { address, local }: RequestOf<'certificate'>,
  caller: Caller,
): readonly string[] {
  const addresses = [address, local ?? []].flat().map(canonicalAddress)
  const isTaken = (claimed: string) =>
    claimed !== caller.address &&
    members.some((seat) => seat.host !== id && canonicalAddress(seat.address) === claimed)
  const taken = addresses.find(isTaken)
  if (taken !== undefined) refuse(`a voter has the address ${taken}; choose another with --address`)
  return addresses
}

/** The admission of hosts on one voter. */
export class Admissions {
  readonly #member: MemberView
  #lookup: Promise<readonly KnownToken[]> | undefined
  #lookupMs = Number.NEGATIVE_INFINITY

  constructor(member: MemberView) {
    this.#member = member
  }

  /** Checks a joining host, and issues its certificate. The controller decides later whether it votes. */
  async admit(request: Request, caller: Caller): Promise<ResponseOf<'join'>> {
    const member = this.#member
    const { host, store } = member
    const { host: id, name, address, publicKey } = request
    if (store === undefined) unavailable('the agent is starting')
    const authority = authorityOf(host)
    findToken(await this.#tokensWith(request.token.id), request)
    const encrypts = isEncrypted(host, member.membership)
    if (encrypts && !request.hasWireGuard)
      refuse(
        'the cluster encrypts its traffic, but the kernel of this host has no WireGuard; ' +
          'install a kernel with the module wireguard',
      )
    const addresses = entitledAddresses(member.membership.roster, id, request, caller)
    const { noVote } = await amendRoster(member, async (draft) => {
      const token = findToken(draft.tokens, request)
      checkHostId(member, draft, request)
      enter(draft, request, token)
      // The controller would revoke the new certificate of a host that is still marked as removed.
      await store.transact((topology) => topology.delete('removedHost', id))
      return token
    })
    const who = `${escapeControls(name)} (${id}) at ${address}`
    console.error(
      `midonet: admitted host ${who} from ${caller.address} with the token ${request.token.id}`,
    )
    // A token must not make this host probe the ports of a third party.
    const isDirect = caller.address === canonicalAddress(address)
    const [certificate, closed] = await Promise.all([
      issueCertificate(host, authority, { host: id, addresses, noVote, publicKey }),
      isDirect ? closedPorts(address) : Object.values(ports),
    ])
    return { certificate, roster: member.membership.roster, encrypts, closed: [...closed] }
  }

  /** Revokes the certificate of a host whose `join` has failed, and gives its token the use back. */
  async withdraw({ id, serial }: Identity): Promise<void> {
    authorityOf(this.#member.host)
    await amendRoster(this.#member, (draft) => {
      const record = draft.records.host.find((record) => record.id === id)
      if (record?.state !== 'joining' || record.serial !== serial) return
      countUse(draft, draft.ledger.hosts.find((host) => host.serial === serial)?.token, -1)
      revokeHost(draft, id)
    })
  }

  /** Lists a host that has a valid certificate, but that the ledger lacks because it has joined after a backup. */
  async enroll({ id, serial, noVote }: Identity): Promise<void> {
    await amendRoster(this.#member, (draft) => {
      const { hosts } = draft.ledger
      if (draft.isRevoked(serial) || hosts.some((host) => host.serial === serial)) return
      draft.ledger = { ...draft.ledger, hosts: [...hosts, { id, serial, noVote, hadKey: !noVote }] }
    })
  }

  /** Returns the tokens. The roster on this host lacks one only if it is a moment old. */
  async #tokensWith(id: string): Promise<readonly KnownToken[]> {
    const { host, membership } = this.#member
    const known = membership.roster.ledger.tokens
    if (known.some((record) => record.id === id)) return known
    const waitMs = this.#lookupMs + lookupMs - host.clock.now()
    this.#lookup ??= pause(host, Math.max(waitMs, 0)).then(async () => {
      this.#lookup = undefined
      this.#lookupMs = host.clock.now()
      return new RosterDraft(this.#member, await withEtcd(host, membership, readRecords)).ledger
        .tokens
    })
    return await this.#lookup
  }
}

function findToken(tokens: readonly KnownToken[], { token: { id, secret } }: Request): KnownToken {
  const known = tokens.find((token) => token.id === id)
  const expected = Buffer.from(known?.digest ?? '')
  const given = Buffer.from(digestOf(secret))
  const isValid = expected.length === given.length && timingSafeEqual(expected, given)
  if (known !== undefined && isValid && known.expiresMs > Date.now()) return known
  const problem = isValid ? 'has expired' : 'is unknown, has expired or was revoked'
  return refuse(
    `the token ${problem}; get a new one with midonet cluster token on a voter of the cluster`,
  )
}

/** Refuses the id of another member. A host can edit the records, so a seat and the ledger count too. */
function checkHostId({ store }: MemberView, draft: RosterDraft, request: Request): void {
  const { host: id, address, publicKey } = request
  const known = draft.records.host.find((record) => record.id === id)
  if (draft.isRevoked(serialOf(publicKey)))
    refuse('the key of this host is revoked; repeat the command')
  const seat = draft.members.find(({ host }) => host === id)
  const isRemoved = store?.get('removedHost', id) !== undefined
  if (seat !== undefined && isRemoved)
    unavailable('the cluster is still taking the vote of this host')
  // The previous agent of a host that has just left is still alive until its lease expires.
  const isAlive = store?.get('hostAlive', id) !== undefined
  const isMember = seat !== undefined || known?.state === 'member'
  const { name = id, address: at = seat?.address } = known ?? {}
  if (isMember && !isRemoved && (isAlive || at !== address))
    refuse(
      `host ${name} at ${at} has the same host id. If this host is a copy of it, ` +
        'delete host-id in its state directory and restart the agent; ' +
        `otherwise run midonet host remove ${name} first`,
    )
}

function enter(draft: RosterDraft, request: Request, token: KnownToken): void {
  const { host: id, name, address, publicKey } = request
  const { noVote, uses = Infinity, used = 0 } = token
  const serial = serialOf(publicKey)
  const earlier = draft.ledger.hosts.filter((host) => host.id === id)
  const isRepeated = earlier.some((record) => record.token === token.id)
  if (!isRepeated && used >= uses)
    refuse('the token has admitted all its hosts; get a new one with midonet cluster token')
  if (draft.ledger.hosts.length >= limits.hosts)
    refuse(`the cluster has ${limits.hosts} hosts; remove one with midonet host remove NAME`)
  if (!draft.canRevokeAnother)
    refuse(
      `the certificate authority has certified ${limits.revoked} keys, which is all that it can revoke; ` +
        'run midonet cluster rotate on a voter, and get a new token',
    )
  if (!isRepeated) countUse(draft, token.id, 1)
  for (const record of earlier) if (record.serial !== serial) draft.revoke(record.serial)
  const others = draft.ledger.hosts.filter((host) => host.id !== id)
  const hadKey = earlier.some((record) => record.hadKey) || undefined
  const holder = { id, serial, noVote, token: token.id, hadKey }
  draft.ledger = { ...draft.ledger, hosts: [...others, holder] }
  draft.setHost(id, { id, name, address, serial, state: 'joining', sinceMs: Date.now(), noVote })
}

/** A token without a count stays so, which marks it as one that any host may have used. */
function countUse(draft: RosterDraft, id: string | undefined, change: number): void {
  draft.tokens = draft.tokens.map((token) =>
    token.id === id && token.used !== undefined
      ? { ...token, used: Math.max(token.used + change, 0) }
      : token,
  )
}
