/**
 * The calls between the agents of a cluster: JSON over TLS on the service port. A client's certificate must come from
 * the cluster's authority and must not be revoked. It may have expired, except for `authority`, so that a host
 * that was off for a year can still renew it.
 */

import { request } from 'node:https'
import { text } from 'node:stream/consumers'
import { checkServerIdentity, type PeerCertificate, type TLSSocket } from 'node:tls'
import { z } from 'zod'
import { ApiError } from '../api/error.ts'
import { errorMessage } from '../values/error.ts'
import { fieldsOf } from '../values/fields.ts'
import { type Credentials, type Identity, identityOf } from './credentials.ts'
import { limits as etcdLimits } from './etcd/admin.ts'
import type { Place } from './membership.ts'
import {
  addressSchema,
  endpointOf,
  hostIdSchema,
  ports,
  rosterSchema,
  successionSchema,
  tokenSchema,
} from './roster.ts'

/** Hosts with different numbers cannot form a cluster. */
export const protocolVersion = 1

/** The bounds of a call. */
export const limits = { bodyBytes: 2 ** 20, callMs: 3_000, joinMs: 15_000 } as const

const pem = z.string().max(8_192)
/** `local` is the address of the host's interface, if NAT translates `address` to it. */
const place = { address: addressSchema, local: addressSchema.optional() }
const succession = z.object({ succession: successionSchema.optional() })

const amendmentSchema = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('add-token'), token: tokenSchema }),
  z.object({ kind: z.literal('revoke-token'), id: z.string().max(64) }),
  z.object({ kind: z.literal('expel'), host: hostIdSchema }),
])

/** The request and the response of each call. */
export const calls = {
  /** Requires no authentication. */
  hello: [
    z.object({}),
    z.object({
      protocol: z.int(),
      version: z.string().max(64),
      nowMs: z.number(),
      ca: pem,
      /** Without it, a joining host of version 0.3.0 refuses `--advertise`. */
      hasLedger: z.boolean().optional(),
    }),
  ],
  /** Requires a token instead of a certificate. */
  join: [
    z.object({
      token: z.object({ id: z.string().max(64), secret: z.string().max(64) }),
      host: hostIdSchema,
      name: z.string().min(1).max(253),
      ...place,
      publicKey: pem,
      hasWireGuard: z.boolean(),
    }),
    z.object({
      certificate: pem,
      roster: rosterSchema,
      encrypts: z.boolean(),
      /** The ports of the joining host that the cluster cannot reach. */
      closed: z.array(z.int()),
    }),
  ],
  /** Undoes the `join` of the caller. */
  withdraw: [z.object({}), z.object({})],
  /** Renews a certificate. The caller's may be from an earlier authority, if the ledger has its key. */
  certificate: [z.object(place), z.object({ certificate: pem, roster: rosterSchema })],
  /** Only for voters. */
  authority: [z.object({}), z.object({ key: pem })],
  /** Both sides keep the newer roster, if it is signed. A revoked client only receives one. */
  roster: [
    z.object({ roster: rosterSchema }),
    z.object({ host: hostIdSchema, roster: rosterSchema }),
  ],
  /** Both sides learn of a new authority. It requires no authentication, because the announcement is signed. */
  succession: [succession, succession],
  /** Returns the minor version of the host's etcd, if it has one, and its host format. */
  candidate: [
    z.object({}),
    z.object({ host: hostIdSchema, etcd: z.int().optional(), format: z.int().optional() }),
  ],
  /** Returns whether the host's store works, and the revision of its data if it is a voter. */
  standing: [
    z.object({}),
    z.object({
      hasStore: z.boolean(),
      revision: z.number().optional(),
      /** True if the voter's etcd has not answered, so that it may have more than `revision`. */
      isEtcdSilent: z.boolean().optional(),
    }),
  ],
  /** Lets a voter change the ledger on behalf of the caller. */
  amend: [amendmentSchema, z.object({ tokens: z.array(tokenSchema) })],
  /** Returns why the host cannot encrypt, and the inner subnet that it would use. */
  encryption: [
    z.object({}),
    z.object({
      host: hostIdSchema,
      obstacles: z.array(z.string().max(1_000)).max(16),
      subnet: z.string().max(64),
    }),
  ],
} as const

/** The name of a call. */
export type Call = keyof typeof calls
/** The request of a call. */
export type RequestOf<C extends Call> = z.infer<(typeof calls)[C][0]>
/** The response of a call. */
export type ResponseOf<C extends Call> = z.infer<(typeof calls)[C][1]>

/** What a client presents and trusts. Without `ca`, the server is not verified, which only some calls permit. */
export type Trust = Partial<Credentials> & { readonly revoked?: readonly string[] }

/** Returns the addresses that a host asks for in its certificate. */
export function requestedPlace({ address, advertised }: Place): RequestOf<'certificate'> {
  return advertised === undefined ? { address } : { address: advertised, local: address }
}

/** The calls whose responses are verified by other means than the server's certificate. */
const openCalls: ReadonlySet<Call> = new Set(['hello', 'succession'])
/** The calls that any member may answer. One that has just moved has a certificate for its previous address. */
const memberCalls: ReadonlySet<Call> = new Set(['roster', 'standing'])
/** The timeouts of the calls that wait for etcd. One that has started without a quorum never sends its status. */
const slowCallMs: Partial<Record<Call, number>> = {
  join: limits.joinMs,
  withdraw: limits.joinMs,
  amend: limits.joinMs,
  standing: limits.callMs + etcdLimits.statusMs,
}

/**
 * Calls another agent. `from` is the identity in its certificate.
 * @throws ApiError code `CONFLICT` if it refuses, and `TIMEOUT` if it cannot answer
 */
export async function callHost<C extends Call>(
  address: string,
  call: C,
  body: RequestOf<C>,
  trust: Trust,
): Promise<ResponseOf<C> & { readonly from: Identity | undefined }> {
  try {
    const { status, value, from } = await post(address, call, body, trust)
    if (status === 200) return { ...(calls[call][1].parse(value) as ResponseOf<C>), from }
    const message = String(fieldsOf(value).message).slice(0, 1_000)
    throw status === 409 ? new ApiError('CONFLICT', message) : new Error(message)
  } catch (error) {
    if (error instanceof ApiError) throw error
    const isLate = fieldsOf(error).name === 'AbortError'
    const reason = error instanceof z.ZodError ? 'invalid response' : errorMessage(error)
    const where = endpointOf(address, ports.service)
    throw new ApiError('TIMEOUT', `${where}: ${isLate ? 'no response' : reason}`, { cause: error })
  }
}

/** Returns the first response of several hosts. A refusal ends the search. @throws ApiError with each reason */
export async function callAny<T>(
  addresses: readonly string[],
  call: (address: string) => Promise<T>,
): Promise<T> {
  const reasons: string[] = []
  for (const address of addresses)
    try {
      return await call(address)
    } catch (error) {
      if (!(error instanceof ApiError) || error.code !== 'TIMEOUT') throw error
      reasons.push(error.message)
    }
  throw new ApiError('TIMEOUT', reasons.join('; ') || 'the cluster has no other voter')
}

/** Returns the result of a call to a host that may be down or may refuse it, or undefined. */
export function orNothing<T>(call: Promise<T>): Promise<T | undefined> {
  return call.catch((error) => (error instanceof ApiError ? undefined : Promise.reject(error)))
}

interface Reply {
  readonly status: number | undefined
  readonly value: unknown
  readonly from: Identity | undefined
}

function post(host: string, call: Call, body: object, { revoked = [], ...credentials }: Trust) {
  const options = {
    host,
    port: ports.service,
    method: 'POST',
    path: `/${call}`,
    agent: false,
    ...credentials,
    // Node.js would otherwise load the public authorities, which takes a slow host longer than a call may.
    ca: credentials.ca ?? [],
    rejectUnauthorized: credentials.ca !== undefined || !openCalls.has(call),
    checkServerIdentity(name: string, certificate: PeerCertificate) {
      if (revoked.includes(certificate.serialNumber.toLowerCase()))
        return new Error('its certificate is revoked')
      return memberCalls.has(call) ? undefined : checkServerIdentity(name, certificate)
    },
    signal: AbortSignal.timeout(slowCallMs[call] ?? limits.callMs),
  }
  return new Promise<Reply>((resolve, reject) => {
    const sent = request(options, (response) => {
      const socket = response.socket as TLSSocket
      const presented = socket.authorized ? socket.getPeerX509Certificate() : undefined
      const from = presented && identityOf(presented)
      if (!(Number(response.headers['content-length']) <= limits.bodyBytes))
        return void sent.destroy(new Error('invalid response'))
      text(response)
        .then((content) => ({ status: response.statusCode, value: JSON.parse(content), from }))
        .then(resolve, reject)
    })
    sent.on('error', reject).end(JSON.stringify(body))
  })
}
