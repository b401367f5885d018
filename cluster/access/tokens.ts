/** The operations behind `midonet cluster token`. */
import type { ClusterRequest, ClusterResult, TokenStatus } from '../../api/cluster.ts'
import { digestOf, fingerprintOf, readCredentials } from '../credentials.ts'
import { refuse } from '../error.ts'
import { type MemberView, withEtcd } from '../host.ts'
import { readRecords } from '../registry.ts'
import { type KnownToken, voterAddresses } from '../roster.ts'
import { formatToken, newToken, parseToken } from '../token.ts'
import { requestAmendment } from './amendment.ts'
import { RosterDraft } from './draft.ts'

/** Runs an operation. @throws ApiError; StoreError */
export async function manageTokens(
  member: MemberView,
  request: Extract<ClusterRequest, { readonly operation: 'token' | 'tokens' | 'revoke' }>,
): Promise<ClusterResult> {
  const { host, membership } = member
  if (request.operation === 'tokens') {
    const { tokens, ledger, records } = new RosterDraft(
      member,
      await withEtcd(host, membership, readRecords),
    )
    const nameOf = (id: string) => records.host.find((record) => record.id === id)?.name ?? id
    const usersOf = ({ id }: KnownToken) =>
      ledger.hosts.flatMap((host) => (host.token === id ? nameOf(host.id) : [])).sort()
    return { tokens: tokens.map((token) => describe(token, usersOf(token))) }
  }
  if (request.operation === 'revoke') {
    const id = request.id.length > 6 ? parseToken(request.id).id : request.id
    const ended = await requestAmendment(member, { kind: 'revoke-token', id })
    if (ended.length === 0)
      refuse(`no valid token has the id ${id}; midonet cluster token list shows the ids`)
    return { tokens: ended.map((token) => describe(token)) }
  }
  const { ttlMs, noVote, uses } = request
  const fingerprint = fingerprintOf(readCredentials(host.files).ca)
  const secret = newToken(voterAddresses(membership.roster), fingerprint)
  const expiresMs = Date.now() + ttlMs
  const token = { id: secret.id, digest: digestOf(secret.secret), expiresMs, noVote, uses }
  await requestAmendment(member, { kind: 'add-token', token })
  return { text: formatToken(secret), tokens: [describe(token)] }
}

function describe(token: KnownToken, hosts: readonly string[] = []): TokenStatus {
  const { id, expiresMs, noVote, uses, used = 0 } = token
  return {
    id,
    expires: new Date(expiresMs).toISOString(),
    mayVote: noVote !== true,
    ...(uses !== undefined && { usesLeft: Math.max(uses - used, 0) }),
    hosts,
  }
}
