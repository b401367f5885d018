/** The answers of a member to the calls of other agents. */

import { version } from '../core/version.ts'
import { formatRead } from '../topology/host-format.ts'
import { errorMessage } from '../values/error.ts'
import { Admissions, entitledAddresses } from './access/admission.ts'
import { amend } from './access/amendment.ts'
import { authorityOf } from './access/draft.ts'
import { offerRoster } from './access/exchange.ts'
import {
  type Identity,
  identityOf,
  readAuthority,
  readCredentials,
  serialOf,
} from './credentials.ts'
import { readinessOf } from './encryption/readiness.ts'
import { refuse, removals, unavailable } from './error.ts'
import { EtcdAdmins } from './etcd/admin.ts'
import { lookUpEtcd, minorOf } from './etcd/binary.ts'
import { issueCertificate, type MemberView } from './host.ts'
import { tlsFilesOf } from './membership.ts'
import { protocolVersion } from './protocol.ts'
import { ownStanding } from './recovery/standing.ts'
import type { Roster, Succession } from './roster.ts'
import type { Caller, Handlers } from './service.ts'

/** What the handlers report to their member. */
export interface HandlerEvents {
  onSuccession(succession: Succession | undefined, via: string): void
  warn(text: string): void
}

/** Returns the handlers of a member. */
export function handlersOf(member: MemberView, events: HandlerEvents): Handlers {
  const { host } = member
  const admissions = new Admissions(member)
  return {
    async hello() {
      const { ca } = readCredentials(host.files)
      return { protocol: protocolVersion, version, nowMs: Date.now(), ca, hasLedger: true }
    },
    join: (request, caller) => admissions.admit(request, caller),
    async withdraw(_, caller) {
      await admissions.withdraw(identify(member, caller))
      return {}
    },
    async certificate(place, caller) {
      const authority = authorityOf(host)
      const { roster } = member.membership
      const { id, noVote } = caller.certificate
        ? identify(member, caller)
        : holderOf(member, caller)
      const addresses = entitledAddresses(roster, id, place, caller)
      const subject = { host: id, addresses, noVote, publicKey: caller.publicKey ?? '' }
      return { certificate: await issueCertificate(host, authority, subject), roster }
    },
    async authority(_, caller) {
      const { key } = authorityOf(host)
      const identity = identify(member, caller)
      await requireVoter(member, identity, caller)
      console.error(
        `midonet: gave the key of the authority to the voter ${identity.id} at ${caller.address}`,
      )
      return { key }
    },
    async roster({ roster }, caller) {
      receiveRoster(member, admissions, events, roster, caller)
      return { host: host.hostId, roster: member.membership.roster }
    },
    async succession({ succession }, caller) {
      events.onSuccession(succession, caller.address)
      return { succession: member.membership.roster.ledger.succession }
    },
    async encryption(_, caller) {
      identify(member, caller)
      return { host: host.hostId, ...(await readinessOf(host, member.store)) }
    },
    async candidate(_, caller) {
      identify(member, caller)
      const { program } = await lookUpEtcd()
      return { host: host.hostId, format: formatRead, etcd: program && minorOf(program.version) }
    },
    standing(_, caller) {
      identify(member, caller)
      return ownStanding(member)
    },
    async amend(amendment, caller) {
      const identity = identify(member, caller)
      authorityOf(host)
      return { tokens: [...(await amend(member, amendment, identity))] }
    },
  }
}

function receiveRoster(
  member: MemberView,
  admissions: Admissions,
  { warn }: HandlerEvents,
  roster: Roster,
  caller: Caller,
): void {
  const from = identify(member, caller, true)
  const { revoked, ledger } = member.membership.roster
  if (revoked.includes(from.serial)) return
  if (!offerRoster(member, roster))
    warn(`ignored a roster from ${caller.address} that the authority has not signed`)
  const isUnlisted = ledger.hosts.every(({ serial }) => serial !== from.serial)
  // The caller repeats its call every minute.
  if (isUnlisted && readAuthority(member.host.files) !== undefined)
    admissions
      .enroll(from)
      .catch((error) => warn(`cannot list host ${from.id}: ${errorMessage(error)}`))
}

function identify(
  { membership }: MemberView,
  { certificate }: Caller,
  mayBeRevoked = false,
): Identity {
  if (certificate === undefined) refuse('this call requires a certificate of the cluster')
  const identity = identityOf(certificate)
  if (!mayBeRevoked && membership.roster.revoked.includes(identity.serial)) refuse(removals.revoked)
  return identity
}

/** Identifies a caller by its key alone. A removed voter can forge certificates of an earlier authority. */
function holderOf({ membership }: MemberView, { publicKey }: Caller) {
  const serial = publicKey && serialOf(publicKey)
  return (
    membership.roster.ledger.hosts.find((host) => host.serial === serial) ??
    refuse(removals.unlisted)
  )
}

/** Checks a seat against the certificate, the signed roster and etcd's own list. */
async function requireVoter(member: MemberView, identity: Identity, caller: Caller): Promise<void> {
  const { host, membership } = member
  const { members } = membership.roster
  const reason = 'only voters get the key of the authority'
  const seat = members.find((member) => member.host === identity.id)
  if (seat === undefined || identity.noVote) refuse(reason)
  if (Date.parse(caller.certificate?.validTo ?? '') < Date.now()) unavailable(reason)
  const admins = new EtcdAdmins(tlsFilesOf(host.files))
  try {
    const known = (await admins.at(membership.address).members()).find(({ id }) => id === seat.id)
    if (known === undefined || known.isLearner) unavailable(reason)
  } finally {
    admins.close()
  }
}
