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
import { asnSchema, bgpDrainSchema, bgpNetworkSchema, bgpPeerSchema } from './schema/bgp.ts'
import { dhcpHostSchema, dhcpSubnetSchema } from './schema/dhcp.ts'
import {
  addressSchema,
  dockerNameSchema,
  endpointSchema,
  networkSchema,
  policyListSchema,
  poolClaimSchema,
  poolSchema,
  type portMappingSchema,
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
  recoverySchema,
  removedHostSchema,
  tunnelKeySchema,
  tunnelZoneSchema,
  zoneMemberSchema,
} from './schema/host.ts'
import { hostKeySchema } from './schema/host-key.ts'
import { mirrorSchema } from './schema/mirror.ts'
import { natShareSchema } from './schema/nat-share.ts'
import { neutronSchema, vmSchema, workerLeaseSchema } from './schema/neutron.ts'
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
import {
  hostAnswerSchema,
  hostQuerySchema,
  hostReportSchema,
  reportRequestSchema,
} from './schema/report.ts'
import { unreadableObjectSchema } from './schema/unreadable.ts'
import { vtepBindingSchema, vtepPortSchema, vtepSchema, vtepStateSchema } from './schema/vtep.ts'

/** A virtual Ethernet switch. */
export const bridgeSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  adminUp: z.boolean(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  /** The default policy for the bridge's ports. */
  qosPolicy: idSchema.optional(),
  /** The maximum size of an IP packet on the bridge. */
  mtu: mtuSchema.optional(),
})

/** A virtual IP router. */
export const routerSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  adminUp: z.boolean(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  /** The AS number. Setting it enables BGP sessions with the router's `bgpPeer` objects. */
  asn: asnSchema.optional(),
})

/** A port of a bridge. */
export const bridgePortSchema = z.strictObject({
  id: idSchema,
  kind: z.literal('bridge'),
  bridge: idSchema,
  adminUp: z.boolean(),
  /**
   * Makes this an access port of the VLAN, and makes its bridge VLAN-aware. Frames are tagged inside the
   * bridge, and ports without a VLAN become trunks.
   */
  vlan: vlanSchema.optional(),
  /** The port at the other end of the link. Both ports must reference each other. */
  peer: idSchema.optional(),
  /** The chains that filter inbound and outbound packets. */
  inboundChain: idSchema.optional(),
  outboundChain: idSchema.optional(),
  portGroups: z.array(idSchema).max(64).optional(),
  qosPolicy: idSchema.optional(),
  /** Static MAC and IP entries for the endpoints behind this port, which avoid flooding and ARP. */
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
  machine: vmSchema.optional(),
})

/** A port of a router. */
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
  /** The maximum size of outbound IP packets. The default is the MTU of the linked bridge. */
  mtu: mtuSchema.optional(),
  mac: macSchema,
  /** The router's addresses on this link. Each adds a local /32 route and a connected route. */
  addresses: z.array(cidrSchema).max(1024),
  /** Announces new addresses of the port, and new VIPs in its subnets, with gratuitous ARP. */
  gratuitousArp: z.boolean().optional(),
  /**
   * The router's IPv6 addresses on this link. Even an empty list enables IPv6 on the port, with a link-local
   * address derived from the MAC address.
   */
  addresses6: z.array(cidr6Schema).max(64).optional(),
  /** Static neighbours, which are never resolved with ARP or neighbour discovery. */
  neighbors: z
    .array(z.strictObject({ address: ipSchema, mac: macSchema }))
    .max(64)
    .optional(),
  neighbors6: z
    .array(z.strictObject({ address: ip6Schema, mac: macSchema }))
    .max(64)
    .optional(),
  /** Neighbours on the link that are outside the port's subnets, so that they can be next hops. */
  onLink: z.array(eitherIpSchema).max(24).optional(),
  /** Router advertisements are off by default. */
  advertisement: advertisementSchema.optional(),
})

/** A port of a bridge or router. */
export const portSchema = z.discriminatedUnion('kind', [bridgePortSchema, routerPortSchema])

/**
 * A route. The longest matching prefix wins, and then the lowest weight. Routes of equal weight share the
 * traffic (ECMP).
 */
export const routeSchema = z.strictObject({
  id: idSchema,
  router: idSchema,
  /** `src`, `dst` and `gateway` must be of the same address family. */
  src: eitherCidrSchema,
  dst: eitherCidrSchema,
  action: z.enum(['port', 'blackhole', 'reject', 'local']),
  /** The egress port, for the action `port`. */
  port: idSchema.optional(),
  /** The next hop, for the action `port`. If absent, the destination is on the link. */
  gateway: eitherIpSchema.optional(),
  weight: z.int().min(0).max(0xffff_ffff),
})

/** Binds the port with the same id to an interface of a host. */
export const bindingSchema = z.strictObject({
  id: idSchema,
  host: idSchema,
  interface: interfaceSchema,
  /** Identifies the egress port in tunnels between hosts. It is unique in the cluster. */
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
  poolClaim: poolClaimSchema,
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
  hostQuery: hostQuerySchema,
  hostAnswer: hostAnswerSchema,
  neutron: neutronSchema,
  natShare: natShareSchema,
  removedHost: removedHostSchema,
  recovery: recoverySchema,
  hostKey: hostKeySchema,
  bgpDrain: bgpDrainSchema,
  workerLease: workerLeaseSchema,
  policyList: policyListSchema,
  unreadableObject: unreadableObjectSchema,
} as const

/** The name of an object type. */
export type Kind = keyof typeof schemas
/** The object type of each kind. */
export type Objects = { readonly [K in Kind]: z.infer<(typeof schemas)[K]> }
/** An object of kind `K`. */
export type ObjectOf<K extends Kind> = Objects[K]

/** A host that runs an agent. */
export type Host = ObjectOf<'host'>
/** A host's WireGuard key and addresses. */
export type HostKey = ObjectOf<'hostKey'>
/** A host that an operator has removed. */
export type RemovedHost = ObjectOf<'removedHost'>
/** The write-back after the last restore of the store. */
export type Recovery = ObjectOf<'recovery'>
/** A virtual Ethernet switch. */
export type Bridge = ObjectOf<'bridge'>
/** A virtual IP router. */
export type Router = ObjectOf<'router'>
/** A port of a bridge or router. */
export type Port = ObjectOf<'port'>
/** A port of a bridge. */
export type BridgePort = z.infer<typeof bridgePortSchema>
/** A port of a router. */
export type RouterPort = z.infer<typeof routerPortSchema>
/** A static route. */
export type Route = ObjectOf<'route'>
/** The attachment of a port to a host interface. */
export type Binding = ObjectOf<'binding'>
/** An IPAM pool. */
export type Pool = ObjectOf<'pool'>
/** An allocated address of a pool. */
export type Address = ObjectOf<'address'>
/** A mapping of a host port to a container port. */
export type PortMapping = z.infer<typeof portMappingSchema>
/** A Docker or CNI network. */
export type Network = ObjectOf<'network'>
/** A container's attachment to a network. */
export type Endpoint = ObjectOf<'endpoint'>
/** The Docker names of a network or container. */
export type DockerName = ObjectOf<'dockerName'>
/** A stored list of policy entries. */
export type PolicyList = ObjectOf<'policyList'>
/** A router's connection to a host. */
export type Uplink = ObjectOf<'uplink'>
/** An ordered list of rules. */
export type Chain = ObjectOf<'chain'>
/** A condition and an action in a chain. */
export type Rule = ObjectOf<'rule'>
/** The match criteria of a rule, mirror or trace request. */
export type Condition = z.infer<typeof conditionSchema>
/** The action of a rule. */
export type RuleAction = z.infer<typeof ruleActionSchema>
/** A set of ports that rules can match. */
export type PortGroup = ObjectOf<'portGroup'>
/** A set of addresses that rules can match. */
export type AddressGroup = ObjectOf<'addressGroup'>
/** A change to an address group's list. */
export type GroupedAddress = ObjectOf<'groupedAddress'>
/** The DHCP settings of a subnet. */
export type DhcpSubnet = ObjectOf<'dhcpSubnet'>
/** A static DHCP lease. */
export type DhcpHost = ObjectOf<'dhcpHost'>
/** DSCP marking and a bandwidth limit. */
export type QosPolicy = ObjectOf<'qosPolicy'>
/** A request to trace matching packets. */
export type TraceRequest = ObjectOf<'traceRequest'>
/** The load balancer of a router. */
export type LoadBalancer = ObjectOf<'loadBalancer'>
/** A pool of backend servers. */
export type BalancerPool = ObjectOf<'balancerPool'>
/** A backend server. */
export type PoolMember = ObjectOf<'poolMember'>
/** A virtual IP address and port of a load balancer. */
export type Vip = ObjectOf<'vip'>
/** The health check of a backend pool. */
export type HealthMonitor = ObjectOf<'healthMonitor'>
/** A port mirror. */
export type Mirror = ObjectOf<'mirror'>
/** A BGP neighbour of a router. */
export type BgpPeer = ObjectOf<'bgpPeer'>
/** A prefix that a router advertises. */
export type BgpNetwork = ObjectOf<'bgpNetwork'>
/** A route learned from a routing protocol. */
export type LearnedRoute = ObjectOf<'learnedRoute'>
/** A hardware VXLAN tunnel endpoint. */
export type Vtep = ObjectOf<'vtep'>
/** The attachment of a VTEP's port and VLAN to a bridge. */
export type VtepBinding = ObjectOf<'vtepBinding'>
/** The bridge port that represents a VTEP. */
export type VtepPort = ObjectOf<'vtepPort'>
/** A Neutron object and the result of its translation. */
export type NeutronRecord = ObjectOf<'neutron'>
/** A host's share of SNAT source ports. */
export type NatShare = ObjectOf<'natShare'>
/** The status of a VTEP. */
export type VtepState = ObjectOf<'vtepState'>

/** A set of hosts with tunnels between them. */
export type TunnelZone = ObjectOf<'tunnelZone'>
/** A host's membership in a tunnel zone. */
export type ZoneMember = ObjectOf<'zoneMember'>

/** All kinds, in the order of `schemas`. */
export const kinds = Object.keys(schemas) as readonly Kind[]
