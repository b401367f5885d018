/** The answers of a member to the calls of other agents. */
import { timingSafeEqual } from 'node:crypto'
import { hostname } from 'node:os'
import { version } from '../agent/version.ts'
import { canonicalAddress } from '../topology/cidr.ts'
import { closedPorts } from './checks.ts'
import {
  type Authority,
  digestOf,
  readAuthority,
  readCredentials,
  serialOf,
} from './credentials.ts'
import { readinessOf } from './encryption/readiness.ts'
import { refuse, unavailable } from './error.ts'
import { installedEtcd } from './etcd/process.ts'
import {
  type ClusterDependencies,
  isEncrypted,
  issueCertificate,
  type MemberView,
  withEtcd,
} from './host.ts'
import { protocolVersion, type RequestOf, type ResponseOf } from './protocol.ts'
import { put, type Records, readRecords, revoke, unchanged } from './registry.ts'
import { ports } from './roster.ts'
import type { Caller, Handlers } from './service.ts'

/** Returns the handlers of a member. */
export function handlersOf(member: MemberView): Handlers {
  const { host } = member
  const isRevoked = ({ certificate }: Caller) =>
    member.membership.roster.revoked.includes(certificate?.serialNumber.toLowerCase() ?? '')
  const identify = (caller: Caller, mayBeRevoked = false) => {
    const { certificate } = caller
    if (certificate === undefined) refuse('this call requires a certificate of the cluster')
    if (!mayBeRevoked && isRevoked(caller)) refuse('this host was removed from the cluster')
    return { id: certificate.subject.replace(/^CN=/, ''), certificate }
  }
  return {
    async hello() {
      const { ca } = readCredentials(host.files)
      return { protocol: protocolVersion, version, nowMs: Date.now(), ca }
    },
    join: (request, caller) => admit(member, request, caller),
    async certificate({ address }, caller) {
      const { id, certificate } = identify(caller)
      const publicKey = String(certificate.publicKey.export({ type: 'spki', format: 'pem' }))
      const subject = { host: id, address, publicKey }
      return { certificate: await issueCertificate(host, authorityOf(host), subject) }
    },
    async authority(_, caller) {
      const { id, certificate } = identify(caller)
      const isMember = member.membership.roster.members.some((one) => one.host === id)
      if (!isMember || Date.parse(certificate.validTo) < Date.now())
        unavailable('only the hosts that run etcd get the key of the authority')
      return { key: authorityOf(host).key }
    },
    async roster({ roster }, caller) {
      identify(caller, true)
      if (!isRevoked(caller)) member.adopt(roster)
      return { host: host.hostId, roster: member.membership.roster }
    },
    async encryption(_, caller) {
      identify(caller)
      return { host: host.hostId, ...(await readinessOf(host, member.store)) }
    },
    async candidate(_, caller) {
      identify(caller)
      const etcd = await installedEtcd()
      return { host: host.hostId, ...(etcd !== undefined && { etcd }) }
    },
  }
}

/** This is not a refusal, so the caller tries another voter. */
function authorityOf({ files }: ClusterDependencies): Authority {
  const authority = readAuthority(files)
  if (authority === undefined) unavailable(`${hostname()} is not a voter`)
  return authority
}

/** Checks a joining host, and issues its certificate. The controller decides later whether it votes. */
async function admit(
  { host, membership, store }: MemberView,
  request: RequestOf<'join'>,
  caller: Caller,
): Promise<ResponseOf<'join'>> {
  const { host: id, name, address, publicKey } = request
  if (store === undefined) unavailable('the agent is starting')
  const authority = authorityOf(host)
  const { roster } = membership
  const encrypts = isEncrypted(host, membership)
  await withEtcd(host, membership, async (client) => {
    const records = await readRecords(client)
    checkToken(records, request.token)
    if (encrypts && !request.hasWireGuard)
      refuse(
        'the cluster encrypts its traffic, but the kernel of this host has no WireGuard; ' +
          'install a kernel with the module wireguard',
      )
    const known = records.host.find((one) => one.id === id)
    // The previous agent of a host that has just left is still alive until its lease expires.
    const isAlive = store.get('hostAlive', id) !== undefined
    const isElsewhere = known?.address !== address
    if (
      known?.state === 'member' &&
      store.get('removedHost', id) === undefined &&
      (isAlive || isElsewhere)
    )
      refuse(
        `host ${known.name} at ${known.address} has the same host id. If this host is a copy of it, ` +
          'delete host-id in its state directory and restart the agent; ' +
          `otherwise run midonet host remove ${known.name} first`,
      )
    await store.transact((draft) => draft.delete('removedHost', id))
    const serial = serialOf(publicKey)
    const record = { id, name, address, serial, state: 'joining', sinceMs: Date.now() } as const
    const replaced = known === undefined || known.serial === serial ? [] : [revoke(known.serial)]
    const operations = [put('host', record), ...replaced]
    if (!(await client.txn([unchanged(records, 'host', id)], operations)).succeeded)
      refuse('another host with the same host id is joining; repeat the command')
  })
  // A token must not make this host probe the ports of a third party.
  const isDirect = canonicalAddress(caller.address) === canonicalAddress(address)
  const [certificate, closed] = await Promise.all([
    issueCertificate(host, authority, { host: id, address, publicKey }),
    isDirect ? closedPorts(address) : Object.values(ports),
  ])
  return { certificate, roster, encrypts, closed: [...closed] }
}

function checkToken({ token }: Records, { id, secret }: RequestOf<'join'>['token']): void {
  const known = token.find((one) => one.id === id)
  const isValid =
    known !== undefined && timingSafeEqual(Buffer.from(known.digest), Buffer.from(digestOf(secret)))
  if (isValid && known.expiresMs > Date.now()) return
  const problem = isValid ? 'has expired' : 'is unknown, has expired or was revoked'
  refuse(`the token ${problem}; get a new one with midonet cluster token on a host of the cluster`)
}
