/** Schemas of the DHCP server on a bridge. */
import { z } from 'zod'
import {
  cidrSchema,
  eitherCidrSchema,
  eitherIpSchema,
  idSchema,
  ipSchema,
  macSchema,
} from './field.ts'

const domainSchema = z
  .string()
  .regex(
    /^(?=.{1,253}$)[0-9A-Za-z]([0-9A-Za-z-]{0,62})(\.[0-9A-Za-z]([0-9A-Za-z-]{0,62}))*$/,
    'must be a domain such as shop.example',
  )
const hostNameSchema = z
  .string()
  .regex(/^[0-9A-Za-z][0-9A-Za-z-]{0,62}$/, 'must be a host name such as web-1')

/** The DHCP settings of one subnet of a bridge. */
export const dhcpSubnetSchema = z.strictObject({
  id: idSchema,
  bridge: idSchema,
  /** A disabled subnet does not reply to clients. */
  enabled: z.boolean(),
  /** An IPv6 subnet is served by DHCPv6, which has no `gateway`, `server`, `mtu` or `routes`. */
  subnet: eitherCidrSchema,
  gateway: eitherIpSchema.optional(),
  /** The server identifier: an address in the subnet, or 169.254.169.254. The default is the gateway. */
  server: eitherIpSchema.optional(),
  dnsServers: z.array(eitherIpSchema).max(16).optional(),
  /** Clients receive the smaller of this value and the bridge's MTU. */
  mtu: z.int().min(576).max(65_535).optional(),
  /** Static routes (option 121), to which the default route is added. Gateway 0.0.0.0 means on-link. */
  routes: z
    .array(z.strictObject({ dst: cidrSchema, gateway: ipSchema }))
    .max(32)
    .optional(),
  /** The default is one day. */
  leaseSeconds: z.int().min(60).max(0xffff_ffff).optional(),
  domain: domainSchema.optional(),
})

/** A static lease in a subnet. */
export const dhcpHostSchema = z.strictObject({
  id: idSchema,
  subnet: idSchema,
  mac: macSchema,
  address: eitherIpSchema,
  name: hostNameSchema.optional(),
  /** Options, by number or name, that add to or override those of the subnet. */
  options: z
    .array(
      z.strictObject({
        option: z.union([z.int().min(1).max(254), z.string().min(1).max(64)]),
        value: z.string().max(1024),
      }),
    )
    .max(32)
    .optional(),
})
