/**
 * The topology model, with one schema for each kind of object in the store.
 *
 *   host ── binding ── port ──── bridge
 *                       │peer
 *                      port ──── router ── route
 *
 * A port belongs to one bridge or router. It is interior (linked to a peer), exterior (bound to a host
 * interface by a binding with the port's id) or unplugged. `pool`, `address`, `network` and `endpoint` are
 * the state of the Docker driver.
 *
 *   port, bridge, router ── inboundChain, outboundChain ── chain ── rule ── addressGroup, portGroup
 *
 * Rules are separate objects, ordered within their chain by position.
 */
import { z } from 'zod'
import { advertisementSchema } from './schema/advertisement.ts'
import {
  balancerPoolSchema,
  healthMonitorSchema,
  loadBalancerSchema,
  poolMemberSchema,
  vipSchema,
} from './schema/balance.ts'
import { asnSchema, bgpNetworkSchema, bgpPeerSchema } from './schema/bgp.ts'
import { dhcpHostSchema, dhcpSubnetSchema } from './schema/dhcp.ts'
import {
  addressSchema,
  dockerNameSchema,
  endpointSchema,
  networkSchema,
  poolSchema,
  type publicationSchema,
  uplinkSchema,
} from './schema/docker.ts'
import {
  cidr6Schema,
  cidrSchema,
  eitherCidrSchema,
  eitherIpSchema,
  idSchema,
  interfaceSchema,
  ip6Schema,
  ipSchema,
  macSchema,
  mtuSchema,
  nameSchema,
  vlanSchema,
} from './schema/field.ts'
import {
  hostAliveSchema,
  hostFormatSchema,
  hostSchema,
  learnedMacSchema,
  learnedNeighborSchema,
  learnedRouteSchema,
  portActiveSchema,
  tunnelKeySchema,
  tunnelZoneSchema,
  zoneMemberSchema,
} from './schema/host.ts'
import { mirrorSchema } from './schema/mirror.ts'
import { natShareSchema } from './schema/nat-share.ts'
import { machineSchema, neutronSchema } from './schema/neutron.ts'
import {
  addressGroupSchema,
  chainSchema,
  type conditionSchema,
  groupedAddressSchema,
  portGroupSchema,
  type ruleActionSchema,
  ruleSchema,
} from './schema/policy.ts'
import { qosPolicySchema, traceRequestSchema } from './schema/qos.ts'
import { hostReportSchema, reportRequestSchema } from './schema/report.ts'
import { vtepBindingSchema, vtepPortSchema, vtepSchema, vtepStateSchema } from './schema/vtep.ts'

export const bridgeSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  adminUp: z.boolean(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  /** Of ports that name no other. */
  qosPolicy: idSchema.optional(),
  /** The largest IP packet that its links carry. */
  mtu: mtuSchema.optional(),
})

export const routerSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  adminUp: z.boolean(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  /** Its autonomous system: with one it speaks BGP to its `bgpPeer`s. */
  asn: asnSchema.optional(),
})

export const bridgePortSchema = z.strictObject({
  id: idSchema,
  kind: z.literal('bridge'),
  bridge: idSchema,
  adminUp: z.boolean(),
  /**
   * Makes this an access port, and its bridge VLAN-aware: frames are tagged with this VLAN inside.
   * Ports without are trunks then.
   */
  vlan: vlanSchema.optional(),
  /** The other port of the link; both name each other. */
  peer: idSchema.optional(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  portGroups: z.array(idSchema).max(64).optional(),
  qosPolicy: idSchema.optional(),
  /** Who is known to be behind this port: nothing is flooded or asked for to find them. */
  stations: z
    .array(
      z.strictObject({
        mac: macSchema,
        addresses: z.array(ipSchema).max(64),
        addresses6: z.array(ip6Schema).max(64).optional(),
      }),
    )
    .max(64)
    .optional(),
  machine: machineSchema.optional(),
})

export const routerPortSchema = z.strictObject({
  id: idSchema,
  kind: z.literal('router'),
  router: idSchema,
  adminUp: z.boolean(),
  peer: idSchema.optional(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  portGroups: z.array(idSchema).max(64).optional(),
  qosPolicy: idSchema.optional(),
  /** The largest IP packet that may leave by it; else the MTU of the bridge that it is linked to. */
  mtu: mtuSchema.optional(),
  mac: macSchema,
  /** The router's own on this link. Each gives a LOCAL /32 route and a connected route. */
  addresses: z.array(cidrSchema).max(1024),
  /** Announces new addresses of the port with gratuitous ARP. */
  gratuitousArp: z.boolean().optional(),
  /**
   * Likewise. With such, be it an empty list, the port speaks IPv6 and has besides a link-local
   * address made of its MAC address.
   */
  addresses6: z.array(cidr6Schema).max(64).optional(),
  /** Static neighbours on this link: never asked for by ARP or neighbour discovery. */
  neighbors: z
    .array(z.strictObject({ address: ipSchema, mac: macSchema }))
    .max(64)
    .optional(),
  neighbors6: z
    .array(z.strictObject({ address: ip6Schema, mac: macSchema }))
    .max(64)
    .optional(),
  /** None by default. */
  advertisement: advertisementSchema.optional(),
})

export const portSchema = z.discriminatedUnion('kind', [bridgePortSchema, routerPortSchema])

/**
 * What a router does with a packet whose longest matching prefix this is; lower weight wins, equals
 * share (ECMP).
 */
export const routeSchema = z.strictObject({
  id: idSchema,
  router: idSchema,
  /** Networks and gateway are of one family. */
  src: eitherCidrSchema,
  dst: eitherCidrSchema,
  action: z.enum(['port', 'blackhole', 'reject', 'local']),
  /** With action `port`: the port the packet leaves by. */
  port: idSchema.optional(),
  /** With action `port`: the next hop; without it the destination itself is on the link. */
  gateway: eitherIpSchema.optional(),
  weight: z.int().min(0).max(0xffff_ffff),
})

/** Exterior port `id` is interface `interface` of host `host`: one binding a port. */
export const bindingSchema = z.strictObject({
  id: idSchema,
  host: idSchema,
  interface: interfaceSchema,
  /** Names the port as egress in tunnels between hosts; no other port of the cluster has it. */
  tunnelKey: tunnelKeySchema.optional(),
})

/** Schemas by kind. A kind's name is its folder in the store: `/midonet/v1/<kind>/<id>`. */
export const schemas = {
  host: hostSchema,
  bridge: bridgeSchema,
  router: routerSchema,
  port: portSchema,
  route: routeSchema,
  binding: bindingSchema,
  pool: poolSchema,
  address: addressSchema,
  network: networkSchema,
  endpoint: endpointSchema,
  dockerName: dockerNameSchema,
  uplink: uplinkSchema,
  chain: chainSchema,
  rule: ruleSchema,
  portGroup: portGroupSchema,
  addressGroup: addressGroupSchema,
  groupedAddress: groupedAddressSchema,
  tunnelZone: tunnelZoneSchema,
  zoneMember: zoneMemberSchema,
  hostAlive: hostAliveSchema,
  hostFormat: hostFormatSchema,
  portActive: portActiveSchema,
  learnedMac: learnedMacSchema,
  learnedNeighbor: learnedNeighborSchema,
  learnedRoute: learnedRouteSchema,
  dhcpSubnet: dhcpSubnetSchema,
  dhcpHost: dhcpHostSchema,
  qosPolicy: qosPolicySchema,
  traceRequest: traceRequestSchema,
  loadBalancer: loadBalancerSchema,
  balancerPool: balancerPoolSchema,
  poolMember: poolMemberSchema,
  vip: vipSchema,
  healthMonitor: healthMonitorSchema,
  mirror: mirrorSchema,
  bgpPeer: bgpPeerSchema,
  bgpNetwork: bgpNetworkSchema,
  vtep: vtepSchema,
  vtepBinding: vtepBindingSchema,
  vtepPort: vtepPortSchema,
  vtepState: vtepStateSchema,
  reportRequest: reportRequestSchema,
  hostReport: hostReportSchema,
  neutron: neutronSchema,
  natShare: natShareSchema,
} as const

export type Kind = keyof typeof schemas
/** What each kind's objects are. */
export type Objects = { readonly [K in Kind]: z.infer<(typeof schemas)[K]> }
export type ObjectOf<K extends Kind> = Objects[K]

export type Host = ObjectOf<'host'>
export type Bridge = ObjectOf<'bridge'>
export type Router = ObjectOf<'router'>
export type Port = ObjectOf<'port'>
export type BridgePort = z.infer<typeof bridgePortSchema>
export type RouterPort = z.infer<typeof routerPortSchema>
export type Route = ObjectOf<'route'>
export type Binding = ObjectOf<'binding'>
export type Pool = ObjectOf<'pool'>
export type Address = ObjectOf<'address'>
export type Publication = z.infer<typeof publicationSchema>
export type Network = ObjectOf<'network'>
export type Endpoint = ObjectOf<'endpoint'>
export type DockerName = ObjectOf<'dockerName'>
export type Uplink = ObjectOf<'uplink'>
export type Chain = ObjectOf<'chain'>
export type Rule = ObjectOf<'rule'>
export type Condition = z.infer<typeof conditionSchema>
export type RuleAction = z.infer<typeof ruleActionSchema>
export type PortGroup = ObjectOf<'portGroup'>
export type AddressGroup = ObjectOf<'addressGroup'>
export type GroupedAddress = ObjectOf<'groupedAddress'>
export type DhcpSubnet = ObjectOf<'dhcpSubnet'>
export type DhcpHost = ObjectOf<'dhcpHost'>
export type QosPolicy = ObjectOf<'qosPolicy'>
export type TraceRequest = ObjectOf<'traceRequest'>
export type LoadBalancer = ObjectOf<'loadBalancer'>
export type BalancerPool = ObjectOf<'balancerPool'>
export type PoolMember = ObjectOf<'poolMember'>
export type Vip = ObjectOf<'vip'>
export type HealthMonitor = ObjectOf<'healthMonitor'>
export type Mirror = ObjectOf<'mirror'>
export type BgpPeer = ObjectOf<'bgpPeer'>
export type BgpNetwork = ObjectOf<'bgpNetwork'>
export type LearnedRoute = ObjectOf<'learnedRoute'>
export type Vtep = ObjectOf<'vtep'>
export type VtepBinding = ObjectOf<'vtepBinding'>
export type VtepPort = ObjectOf<'vtepPort'>
export type NeutronRecord = ObjectOf<'neutron'>
export type NatShare = ObjectOf<'natShare'>
export type VtepState = ObjectOf<'vtepState'>

export type TunnelZone = ObjectOf<'tunnelZone'>
export type HostFormat = ObjectOf<'hostFormat'>
export type ZoneMember = ObjectOf<'zoneMember'>

export const kinds = Object.keys(schemas) as readonly Kind[]
