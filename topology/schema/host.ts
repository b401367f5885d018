/**
 * Schemas of hosts, tunnel zones and ephemeral objects.
 *
 *   host ── zoneMember ── tunnelZone         binding.tunnelKey: the key that names the egress port
 *   hostAlive, hostFormat, portActive, learnedMac, learnedNeighbor, learnedRoute: ephemeral
 *
 * An ephemeral object is attached to the lease of the host that wrote it, and expires with that lease. It may
 * reference a deleted object, and never prevents a deletion.
 */
import { z } from 'zod'
import { isTunnelKey } from '../tunnel-key.ts'
import {
  cidr6Schema,
  cidrSchema,
  idSchema,
  interfaceSchema,
  ip6Schema,
  ipSchema,
  macSchema,
  nameSchema,
} from './field.ts'

/** An underlay address. */
const underlayAddressSchema = z.union([ipSchema, ip6Schema])

/** A host. Its agent writes the object at startup and after each change. */
export const hostSchema = z.strictObject({
  /** The id is persisted in the agent's state directory. */
  id: idSchema,
  name: z.string().min(1).max(253),
  /** Whether the host's datapath can balance connections. Other hosts need this while its agent is down. */
  balances: z.boolean().optional(),
  /** The host's interfaces, except those that the agent created. */
  interfaces: z
    .array(
      z.strictObject({
        name: interfaceSchema,
        mac: macSchema.optional(),
        mtu: z.int().min(68).max(0x7fff_ffff),
        up: z.boolean(),
        addresses: z.array(z.union([cidrSchema, cidr6Schema])).max(64),
      }),
    )
    .max(256)
    .optional(),
})

/** A host that an operator has removed. Its agent does not register again while this object exists. */
export const removedHostSchema = z.strictObject({
  /** The host's id. */
  id: idSchema,
  name: z.string().min(1).max(253),
  /** The time of the removal in ISO 8601, UTC. */
  time: z.iso.datetime(),
})

/** The id of the only `recovery` object. */
export const recoveryId = 'store'

/** The write-back after the last restore of the store (topology/recovery.ts). */
export const recoverySchema = z.strictObject({
  id: idSchema,
  /** The number of the restore. It shows a host that was offline that it has missed one. */
  generation: z.int().min(0),
  /** The hosts that have not written their objects back. */
  unconfirmed: z.array(idSchema).max(16_384),
  /** The allocation of addresses still waits for these hosts. */
  isWaiting: z.boolean(),
})

/** A set of hosts, and the encapsulation of the tunnels between them. */
export const tunnelZoneSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  encapsulation: z.enum(['vxlan', 'gre', 'geneve']),
  /** The default is 4789 for VXLAN and 6081 for Geneve. */
  udpPort: z.int().min(1).max(65535).optional(),
})

/** A host's membership in a tunnel zone. A host may be in several zones. */
export const zoneMemberSchema = z.strictObject({
  /** `<zone>_<host>`. */
  id: idSchema,
  zone: idSchema,
  host: idSchema,
  /** The host's tunnel endpoint address, which is unique in the zone. */
  address: underlayAddressSchema,
  /** The address of the host's interface, if 1:1 NAT translates `address` to it. */
  local: underlayAddressSchema.optional(),
})

/** A port's tunnel key. */
export const tunnelKeySchema = z
  .int()
  .min(1)
  .max(0xff_fffe)
  .refine(isTunnelKey, 'has reserved bits; omit it to allocate a free key')

/** Exists while a host's agent is running and connected to the store. */
export const hostAliveSchema = z.strictObject({
  /** The host's id. */
  id: idSchema,
  /** The agent's start time in ISO 8601, UTC. */
  since: z.iso.datetime(),
})

/** The data format that a host's agent can read (topology/host-format.ts). */
export const hostFormatSchema = z.strictObject({
  /** The host's id. */
  id: idSchema,
  /** The agent's `hostAlive.since`. */
  since: z.iso.datetime(),
  format: z.int().min(1),
})

/** Exists while a port's interface is attached to the host's datapath. */
export const portActiveSchema = z.strictObject({
  /** The port's id. */
  id: idSchema,
  host: idSchema,
})

/** A MAC address learned on a bridge port. */
export const learnedMacSchema = z.strictObject({
  /** `<bridge>_<vlan>_<mac>`, see `learnedMacId`. */
  id: idSchema,
  bridge: idSchema,
  /** 0 for untagged frames. */
  vlan: z.int().min(0).max(4095),
  mac: macSchema,
  port: idSchema,
  host: idSchema,
})

/** A neighbour that a router has learned through ARP or neighbour discovery. */
export const learnedNeighborSchema = z.strictObject({
  /** `<router>_<address>`. */
  id: idSchema,
  router: idSchema,
  port: idSchema,
  address: underlayAddressSchema,
  mac: macSchema,
  host: idSchema,
})

/** A route that a host has learned from a routing protocol. */
export const learnedRouteSchema = z.strictObject({
  /** `<router>_<host>_<anything>`. */
  id: idSchema,
  router: idSchema,
  dst: z.union([cidrSchema, cidr6Schema]),
  port: idSchema,
  gateway: underlayAddressSchema,
  weight: z.int().min(0).max(0xffff_ffff),
  host: idSchema,
})

/** The kinds whose objects expire with the lease of the host that wrote them. */
export const ephemeralKinds = [
  'hostAlive',
  'hostFormat',
  'portActive',
  'learnedMac',
  'learnedNeighbor',
  'learnedRoute',
  'vtepState',
  'reportRequest',
  'hostReport',
  'hostQuery',
  'hostAnswer',
  'bgpDrain',
  'workerLease',
  // It has no lease, but is no part of the durable topology either.
  'unreadableObject',
] as const

/** Returns whether objects of a kind are attached to a host's lease. */
export function isEphemeral(kind: string): boolean {
  return ephemeralKinds.some((candidate) => candidate === kind)
}

/** Returns the id of a `zoneMember`. */
export function zoneMemberId(zone: string, host: string): string {
  return `${zone}_${host}`
}
