/** Schemas of the DHCP server on a bridge. */
import { z } from 'zod'
import { cidrSchema, idSchema, ipSchema, macSchema } from './field.ts'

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
  subnet: cidrSchema,
  gateway: ipSchema.optional(),
  /** Whom clients know as the server; the gateway by default. A host of the subnet, or 169.254.169.254. */
  server: ipSchema.optional(),
  dnsServers: z.array(ipSchema).max(16).optional(),
  /** Clients receive the smaller of this value and the bridge's MTU. */
  mtu: z.int().min(576).max(65_535).optional(),
  /** Option 121; the way by the gateway is added to it. A gateway of 0.0.0.0 is the link itself. */
  routes: z
    .array(z.strictObject({ dst: cidrSchema, gateway: ipSchema }))
    .max(32)
    .optional(),
  /** A day by default. */
  leaseSeconds: z.int().min(60).max(0xffff_ffff).optional(),
  domain: domainSchema.optional(),
})

/** A station that a subnet knows. */
export const dhcpHostSchema = z.strictObject({
  id: idSchema,
  subnet: idSchema,
  mac: macSchema,
  address: ipSchema,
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
