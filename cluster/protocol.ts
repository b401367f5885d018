/**
 * The calls between the agents of a cluster: JSON over TLS on the service port. A client's certificate must come from
 * the cluster's authority and must not be revoked. It may have expired, except for `authority`, so that a host
 * that was off for a year can still renew it.
 */
import { request } from 'node:https'
import { text } from 'node:stream/consumers'
import { checkServerIdentity, type PeerCertificate } from 'node:tls'
import { z } from 'zod'
import { ApiError } from '../api/error.ts'
import { errorMessage } from '../text/error.ts'
import type { Credentials } from './credentials.ts'
import { addressSchema, endpointOf, hostIdSchema, ports, rosterSchema } from './roster.ts'

/** Hosts with different numbers cannot form a cluster. */
export const protocolVersion = 1

/** The bounds of a call. */
export const limits = { bodyBytes: 2 ** 20, callMs: 3_000, joinMs: 15_000 } as const

const pem = z.string().max(8_192)

/** The request and the response of each call. */
export const calls = {
  /** Requires no authentication. */
  hello: [
    z.object({}),
    z.object({ protocol: z.int(), version: z.string().max(64), nowMs: z.number(), ca: pem }),
  ],
  /** Requires a token instead of a certificate. */
  join: [
    z.object({
      token: z.object({ id: z.string().max(64), secret: z.string().max(64) }),
      host: hostIdSchema,
      name: z.string().min(1).max(253),
      address: addressSchema,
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
  certificate: [z.object({ address: addressSchema }), z.object({ certificate: pem })],
  /** Only for the hosts that run etcd. */
  authority: [z.object({}), z.object({ key: pem })],
  /** Both sides keep the newer roster. A revoked client only receives one. */
  roster: [
    z.object({ roster: rosterSchema }),
    z.object({ host: hostIdSchema, roster: rosterSchema }),
  ],
  /** Returns the minor version of the host's etcd, if it has one. */
  candidate: [z.object({}), z.object({ host: hostIdSchema, etcd: z.int().optional() })],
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

/** What a client presents and trusts. Without `ca`, the server is not verified, which only `hello` permits. */
export type Trust = Partial<Credentials> & { readonly revoked?: readonly string[] }

/** Calls another agent. @throws ApiError code `CONFLICT` if it refuses, and `TIMEOUT` if it cannot answer */
export async function callHost<C extends Call>(
  address: string,
  call: C,
  body: RequestOf<C>,
  trust: Trust,
): Promise<ResponseOf<C>> {
  try {
    const { status, value } = await post(address, call, body, trust)
    if (status === 200) return calls[call][1].parse(value) as ResponseOf<C>
    const message = String(Object(value).message).slice(0, 1_000)
    throw status === 409 ? new ApiError('CONFLICT', message) : new Error(message)
  } catch (error) {
    if (error instanceof ApiError) throw error
    const isLate = Object(error).name === 'AbortError'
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

function post(host: string, call: Call, body: object, { revoked = [], ...credentials }: Trust) {
  const options = {
    host,
    port: ports.service,
    method: 'POST',
    path: `/${call}`,
    agent: false,
    ...credentials,
    rejectUnauthorized: credentials.ca !== undefined || call !== 'hello',
    checkServerIdentity: (name: string, certificate: PeerCertificate) =>
      revoked.includes(certificate.serialNumber.toLowerCase())
        ? new Error('its certificate is revoked')
        : checkServerIdentity(name, certificate),
    signal: AbortSignal.timeout(call === 'join' ? limits.joinMs : limits.callMs),
  }
  return new Promise<{ status: number | undefined; value: unknown }>((resolve, reject) => {
    const sent = request(options, (response) => {
      if (!(Number(response.headers['content-length']) <= limits.bodyBytes))
        return void sent.destroy(new Error('invalid response'))
      text(response)
        .then((content) => ({ status: response.statusCode, value: JSON.parse(content) }))
        .then(resolve, reject)
    })
    sent.on('error', reject).end(JSON.stringify(body))
  })
}
