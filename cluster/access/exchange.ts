/** The exchange of rosters between agents, which needs no store. */
import { readCredentials } from '../credentials.ts'
import { type ActiveMember, type MemberView, trustOf } from '../host.ts'
import { knownAddresses, publicAddressOf } from '../membership.ts'
import { callHost, orNothing } from '../protocol.ts'
import { isNewer, type Roster, type Succession } from '../roster.ts'
import { isSigned } from './signature.ts'
import type { Successor } from './successor.ts'

/** Keeps a newer roster if the authority has signed it. Returns false if it is refused. */
export function offerRoster(member: MemberView, roster: Roster): boolean {
  if (!isNewer(roster, member.membership.roster)) return true
  const isTrusted = isSigned(roster, readCredentials(member.host.files).ca)
  if (isTrusted) member.adopt(roster)
  return isTrusted
}

/**
 * Exchanges rosters with a host, and returns its id if it is a member. A host that does not answer may have another
 * authority, so the two then exchange their announcements, and `onSuccession` receives that of the other.
 */
export async function exchangeWith(
  member: MemberView,
  address: string,
  onSuccession?: (succession: Succession | undefined) => void,
): Promise<string | undefined> {
  const { roster } = member.membership
  const response = await orNothing(callHost(address, 'roster', { roster }, trustOf(member)))
  if (response !== undefined) {
    offerRoster(member, response.roster)
    return response.from?.id
  }
  const { succession } = roster.ledger
  if (succession === undefined && onSuccession === undefined) return undefined
  const announced = await orNothing(callHost(address, 'succession', { succession }, {}))
  onSuccession?.(announced?.succession)
  return undefined
}

/**
 * Asks until one host answers, or asks all if the store is unreachable or an operator has named some.
 * Rejects if a roster cannot be saved.
 */
export async function searchRoster(
  member: ActiveMember,
  successor: Successor,
  isOnline: boolean,
): Promise<void> {
  const { peers } = member.membership
  const addresses = knownAddresses(member.membership, member.host.hostId)
  const ask = (at: string) =>
    exchangeWith(member, at, (succession) => successor.offer(succession, at))
  const own = member.membership.roster.members.find(({ host }) => host === member.host.hostId)
  const isCurrent = own === undefined || own.address === publicAddressOf(member.membership)
  if (!isOnline || peers !== undefined) await Promise.all(addresses.map(ask))
  else for (const at of addresses) if ((await ask(at)) !== undefined) break
  // The peers have just received a roster with the current address of this host.
  if (isOnline && peers !== undefined && isCurrent) member.save({ peers: undefined })
}
