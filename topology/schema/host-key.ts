/**
 * The schema of a host's WireGuard identity. Hosts that encrypt are members of an ordinary tunnel zone, with their
 * addresses inside WireGuard.
 *
 *   container ─ datapath ─ VXLAN between inner addresses ─ mt-wg ─ UDP ─ underlay
 */
import { z } from 'zod'
import { parseSocketAddress } from '../../packet/socket-address.ts'
import { cidrSchema, idSchema } from './field.ts'

/** A host's public key. It is not attached to a lease, so that peers outlast an outage of the agent or the store. */
export const hostKeySchema = z.strictObject({
  /** The host's id. */
  id: idSchema,
  publicKey: z.string().regex(/^[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=$/, 'must be a key in base64'),
  /** The inner address, with the prefix length of the subnet that all hosts share. */
  address: cidrSchema,
  /** The address and UDP port to which other hosts send until they have received a packet from this host. */
  endpoint: z
    .string()
    .refine((text) => parseSocketAddress(text) !== undefined, 'must be an address with a port'),
  /** With `migrate`, the host still exchanges unencrypted packets with hosts that are not in the zone. */
  mode: z.enum(['migrate', 'on']),
})
