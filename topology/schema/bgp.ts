/**
 * Schemas of a router's BGP peers and advertised networks.
 *
 *   bgpPeer, bgpNetwork ── router (asn)
 *
 * A host runs a session with a peer if it binds a port of the router in the peer's subnet.
 */
import { z } from 'zod'
import { eitherCidrSchema, eitherIpSchema, idSchema } from './field.ts'

/** A four-byte AS number (RFC 6793), except AS_TRANS and the reserved first and last (RFC 7607, RFC 7300). */
export const asnSchema = z
  .int()
  .min(1)
  .max(0xffff_fffe)
  .refine((asn) => asn !== 23_456, { message: 'must not be 23456 (AS_TRANS)' })

/** A BGP neighbour of a router. */
export const bgpPeerSchema = z.strictObject({
  id: idSchema,
  router: idSchema,
  /** The peer's AS number. The session is iBGP if it equals the router's. */
  asn: asnSchema,
  /** The session carries the prefixes of this address's family. */
  address: eitherIpSchema,
  /** The hold time in seconds (RFC 4271). The default is 9 or three keepalives, and 0 disables the timer. */
  holdTime: z
    .int()
    .max(65_535)
    .refine((seconds) => seconds === 0 || seconds >= 3, { message: 'must be 0, or at least 3' })
    .optional(),
  /** The keepalive interval in seconds. The default is a third of the hold time, at most 60. */
  keepAlive: z.int().min(0).max(65_535).optional(),
  /** The interval between connection attempts in seconds. The default is 10. */
  connectRetry: z.int().min(1).max(65_535).optional(),
  /**
   * The TCP MD5 key (RFC 2385). The API accepts it but never returns it. It must not contain spaces or
   * anything that would end a line of the daemon's configuration.
   */
  password: z
    .string()
    .regex(/^[!-~]{1,80}$/, 'must be 1 to 80 printable characters without spaces')
    .optional(),
  /** Enables BFD (RFC 5882) with an interval of 200 ms and a multiplier of 3. */
  bfd: z.boolean().optional(),
})

/** A prefix that a router advertises. */
export const bgpNetworkSchema = z.strictObject({
  id: idSchema,
  router: idSchema,
  prefix: eitherCidrSchema,
})

/**
 * A step of the planned end of a session (bgp/drain.ts). The host that changes the topology writes the
 * request, and the gateway confirms it with a second object.
 */
export const bgpDrainSchema = z.strictObject({
  id: idSchema,
  /** The host that wrote this object. */
  host: idSchema,
  gateway: idSchema,
  /** The id of the `bgpPeer`. */
  peer: idSchema,
  /** The id of the request that this object confirms. It is absent in a request. */
  confirms: idSchema.optional(),
})
