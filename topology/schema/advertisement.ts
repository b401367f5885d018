/** The schema of a router port's IPv6 router advertisements (RFC 4861). */
import { z } from 'zod'
import { cidr6Schema, ip6Schema } from './field.ts'

/** The settings of router advertisements. */
export const advertisementSchema = z.strictObject({
  /** If false, the port sends no advertisements and ignores solicitations. */
  enabled: z.boolean(),
  /** The default is 200. */
  intervalSeconds: z.int().min(4).max(1800).optional(),
  /** The router lifetime, where 0 means that it is not a default router. The default is three intervals. */
  lifetimeSeconds: z.int().min(0).max(9000).optional(),
  /** The M and O flags, which direct clients to DHCPv6 for addresses or for other settings. */
  managed: z.boolean().optional(),
  otherConfiguration: z.boolean().optional(),
  /** The A flag, which enables SLAAC for /64 prefixes. The default is true. */
  autonomous: z.boolean().optional(),
  /** The advertised prefixes, each with an A flag that overrides `autonomous`. The default is the port's subnets. */
  prefixes: z
    .array(z.strictObject({ prefix: cidr6Schema, autonomous: z.boolean().optional() }))
    .max(24)
    .optional(),
  /** The recursive DNS servers (RFC 8106). */
  dnsServers: z.array(ip6Schema).max(16).optional(),
  /** The lifetimes of SLAAC addresses. The defaults are 30 days and 7 days. */
  validSeconds: z.int().min(0).max(0xffff_ffff).optional(),
  preferredSeconds: z.int().min(0).max(0xffff_ffff).optional(),
})
