/** Chains, their rules, and the groups that rules name. */
import { z } from 'zod'
import { parseMac } from '../../packet/address.ts'
import { cidr6Schema, eitherCidrSchema, eitherIpSchema, idSchema, nameSchema } from './field.ts'
import { redirectSchema } from './redirect.ts'

/** An ordered list of rules. A packet that reaches the end is accepted. */
export const chainSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** Observe mode: packets that the chain or its security group would deny are allowed and reported. */
  observes: z.boolean().optional(),
})

/** The maximum number of addresses in a group. */
export const addressesMax = 65_536

/** A set of addresses that rules can match. */
export const addressGroupSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  addresses: z.array(eitherIpSchema).max(addressesMax),
})

/** A delta that adds an address to a group's list or removes it (topology/address-group.ts). */
export const groupedAddressSchema = z.strictObject({
  id: idSchema,
  group: idSchema,
  address: eitherIpSchema,
  isMember: z.boolean(),
})

/** A set of ports that rules can match. Membership is stored in each port. */
export const portGroupSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** The ports share connection state, so replies may return through a different port. */
  stateful: z.boolean().optional(),
})

/** Returns the schema of an optional match on a field, which `not` negates. */
function match<T extends z.ZodType>(schema: T) {
  return z.strictObject({ is: schema, not: z.boolean().optional() }).optional()
}

const tpPortsSchema = z.strictObject({
  first: z.int().min(0).max(65535),
  last: z.int().min(0).max(65535),
})
const portListSchema = z.strictObject({
  ...tpPortsSchema.shape,
  more: z
    .array(tpPortsSchema)
    .min(1)
    .max(63, 'a list can have at most 64 ports or ranges; use several rules')
    .optional()
    .describe('Further ranges. A port matches if it is in any range.'),
})
const maskedMacSchema = z.strictObject({
  address: z.string().refine((text) => parseMac(text) !== undefined, {
    message: 'must be a MAC address such as 02:00:00:00:00:0a',
  }),
  /** The bits to compare. The default is all bits. */
  mask: z
    .string()
    .refine((text) => parseMac(text) !== undefined, {
      message: 'must be a mask such as ff:ff:ff:00:00:00',
    })
    .optional(),
})
const portIdsSchema = z.array(idSchema).min(1).max(256)

/** Matches a packet if all specified fields match, so an empty condition always matches. `invert` negates it. */
export const conditionSchema = z.strictObject({
  invert: z.boolean().optional(),
  /** The packet's ingress and egress ports on the current device. */
  inPorts: match(portIdsSchema),
  outPorts: match(portIdsSchema),
  inPortGroup: match(idSchema),
  outPortGroup: match(idSchema),
  /** Matches if the ingress or egress port is in the group. */
  portGroup: match(idSchema),
  /** Matches a device or port that the packet has traversed. */
  traversed: match(z.strictObject({ kind: z.enum(['bridge', 'router', 'port']), id: idSchema })),
  ethType: match(z.int().min(0).max(0xffff)),
  ethSrc: match(maskedMacSchema),
  ethDst: match(maskedMacSchema),
  /** The VLAN id, or `none` for untagged frames. */
  vlan: match(z.union([z.int().min(0).max(4095), z.literal('none')])),
  tos: match(z.int().min(0).max(255)),
  protocol: match(z.int().min(0).max(255)),
  src: match(eitherCidrSchema),
  dst: match(eitherCidrSchema),
  srcGroup: match(idSchema),
  dstGroup: match(idSchema),
  /** For ICMP, these match the type and the code. */
  srcPorts: match(portListSchema),
  dstPorts: match(portListSchema),
  /** `invert` does not apply to this field. The default is `header` if ports are matched, and otherwise `any`. */
  fragments: z.enum(['any', 'header', 'nonHeader', 'unfragmented']).optional(),
  /** The packet's direction within its connection. */
  flow: match(z.enum(['forward', 'return'])),
  /** Matches whether this device has rewritten the packet's destination. */
  dstRewritten: z.boolean().optional(),
  /** The addresses of the packet that is quoted in an ICMP error. */
  icmpDataSrc: match(eitherCidrSchema),
  icmpDataDst: match(eitherCidrSchema),
  isEstablished: z
    .literal(true)
    .optional()
    .describe('A TCP segment that cannot open a connection. Only the rules of lists have it.'),
  serverName: z
    .string()
    .min(1)
    .max(255)
    .optional()
    .describe('The TLS server name of an egress entry. Only the rules of egress lists have it.'),
  dnsNames: z
    .strictObject({ names: z.array(z.string().max(255)).min(1), isTls: z.boolean() })
    .optional()
    .describe(
      'The names of the entries for one port. Only the rules of egress lists with more than 256 entries have them.',
    ),
})

const natTargetSchema = z.strictObject({
  first: eitherIpSchema,
  last: eitherIpSchema,
  /** Required for SNAT. Without it, DNAT preserves the destination port. */
  ports: tpPortsSchema.optional(),
})
const natVerdictSchema = z.enum(['accept', 'continue', 'return'])

/** The action that a rule applies to matching packets. */
export const ruleActionSchema = z.discriminatedUnion('kind', [
  z.strictObject({ kind: z.literal('accept') }),
  z.strictObject({ kind: z.literal('drop') }),
  /** Drops the packet and notifies the sender. */
  z.strictObject({ kind: z.literal('reject') }),
  z.strictObject({ kind: z.literal('return') }),
  z.strictObject({ kind: z.literal('continue') }),
  z.strictObject({ kind: z.literal('jump'), chain: idSchema }),
  /** Stateless one-to-one NAT. */
  z.strictObject({
    kind: z.enum(['staticSnat', 'staticDnat']),
    address: eitherIpSchema,
    verdict: natVerdictSchema,
  }),
  /**
   * Stateless, checksum-neutral translation between IPv6 prefixes of equal length (RFC 6296). Addresses
   * outside `from` do not match the rule.
   */
  z.strictObject({
    kind: z.enum(['prefixSnat', 'prefixDnat']),
    from: cidr6Schema,
    to: cidr6Schema,
    verdict: natVerdictSchema,
  }),
  /** Stateful NAT, which selects an address and port for each connection. */
  z.strictObject({
    kind: z.enum(['snat', 'dnat']),
    targets: z.array(natTargetSchema).min(1).max(64),
    verdict: natVerdictSchema,
  }),
  /** SNAT to an address of the egress port. */
  z.strictObject({
    kind: z.literal('masquerade'),
    ports: tpPortsSchema,
    verdict: natVerdictSchema,
  }),
  /** Reverses stateful NAT on reply packets. Other packets do not match the rule. */
  z.strictObject({ kind: z.enum(['reverseSnat', 'reverseDnat']), verdict: natVerdictSchema }),
  redirectSchema,
])

/** A rule of a chain. */
export const ruleSchema = z.strictObject({
  id: idSchema,
  chain: idSchema,
  /** Rules are evaluated in ascending order. A position is unique in its chain. */
  position: z.int().min(0).max(0x7fff_ffff),
  condition: conditionSchema.optional(),
  action: ruleActionSchema,
})
