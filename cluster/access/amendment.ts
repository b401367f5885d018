/** The changes of the ledger that any member can ask for: tokens, and the end of a host's access. */

import type { Identity } from '../credentials.ts'
import { ownIdentity, readAuthority } from '../credentials.ts'
import { refuse } from '../error.ts'
import { type MemberView, trustOf } from '../host.ts'
import { callAny, callHost, type RequestOf } from '../protocol.ts'
import { type KnownToken, limits, voterAddresses } from '../roster.ts'
import { amendRoster, type RosterDraft } from './draft.ts'

/** A requested change. */
export type Amendment = RequestOf<'amend'>

/** Makes a change on this host or through a voter, and returns the tokens that it has added or ended. */
export async function requestAmendment(
  member: MemberView,
  amendment: Amendment,
): Promise<readonly KnownToken[]> {
  const { files } = member.host
  const { roster } = member.membership
  if (readAuthority(files) !== undefined) return amend(member, amendment, ownIdentity(files))
  const ask = (at: string) => callHost(at, 'amend', amendment, trustOf(member))
  return (await callAny(voterAddresses(roster), ask)).tokens
}

/** Makes a change on behalf of a host. @throws ApiError; StoreError */
export async function amend(
  member: MemberView,
  amendment: Amendment,
  caller: Identity,
): Promise<readonly KnownToken[]> {
  // An attempt whose response was lost has taken effect, and the next one finds nothing to end.
  const tokens = new Map<string, KnownToken>()
  await amendRoster(member, (draft) => {
    if (draft.isRevoked(caller.serial)) refuse('this host was removed from the cluster')
    for (const token of apply(draft, amendment, caller)) tokens.set(token.id, token)
  })
  return [...tokens.values()]
}

function apply(draft: RosterDraft, amendment: Amendment, caller: Identity): readonly KnownToken[] {
  if (amendment.kind === 'add-token') return [addToken(draft, amendment.token, caller)]
  if (amendment.kind === 'expel') {
    const ended = endTokensOf(draft, amendment.host)
    // A member that lost its certificate while it votes could cost the quorum, so the controller takes its seat first.
    if (!draft.members.some(({ host }) => host === amendment.host))
      revokeHost(draft, amendment.host)
    return ended
  }
  const ended = endTokens(draft, ({ id }) => id === amendment.id)
  for (const { id, token } of draft.ledger.hosts)
    if (token === amendment.id && recordOf(draft, id)?.state === 'joining') revokeHost(draft, id)
  return ended
}

function addToken(draft: RosterDraft, requested: KnownToken, caller: Identity): KnownToken {
  if (caller.noVote && requested.noVote !== true)
    refuse('this host has no right to vote, so it cannot give one; add --no-vote')
  const others = draft.tokens.filter(({ id }) => id !== requested.id)
  if (others.length >= limits.tokens)
    refuse(
      `the cluster has ${limits.tokens} tokens; remove one with midonet cluster token revoke ID`,
    )
  const token = { ...requested, createdBy: caller.id, used: 0 }
  draft.tokens = [...others, token]
  return token
}

/** Ends the tokens whose secrets a host may know, and returns them. */
export function endTokensOf(draft: RosterDraft, host: string): readonly KnownToken[] {
  const holders = draft.ledger.hosts.filter(({ id }) => id === host)
  // A host whose token is unknown may have used any token whose uses are not counted.
  const isUnknown = holders.some(({ token }) => token === undefined)
  return endTokens(
    draft,
    ({ id, createdBy, used }) =>
      createdBy === host ||
      holders.some(({ token }) => token === id) ||
      (isUnknown && used === undefined),
  )
}

/** Revokes all certificates of a host, and deletes its record. */
export function revokeHost(draft: RosterDraft, host: string): void {
  for (const { id, serial } of draft.ledger.hosts) if (id === host) draft.revoke(serial)
  if (recordOf(draft, host) !== undefined) draft.setHost(host, undefined)
}

function endTokens(draft: RosterDraft, ends: (token: KnownToken) => boolean) {
  const ended = draft.tokens.filter(ends)
  draft.tokens = draft.tokens.filter((token) => !ends(token))
  return ended
}

function recordOf({ records }: RosterDraft, host: string) {
  return records.host.find(({ id }) => id === host)
}
