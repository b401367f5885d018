/**
 * Trace steps: the decisions that a simulation records while a packet is traced.
 *
 * Steps are plain data, so they can cross threads and appear in the API. Their codes and field names must not
 * change. step-text.ts renders them. Record a step with `sim.steps?.push({ … })`, which evaluates its argument
 * only during a trace.
 */
import type { DropReason, LocalReason } from './reason.ts'

/** A topology object. `name` is the id if the object has no name. */
export interface Ref {
  readonly id: string
  readonly name: string
}

type Step<Code extends string, Fields = unknown> = Readonly<{ code: Code } & Fields>

/** The kind of traffic that a bridge floods. */
export type FloodedTraffic =
  | 'broadcast'
  | 'multicast'
  | 'unknown-unicast'
  | 'unknown-arp'
  | 'gratuitous-arp'

/** A step at a port. `port`, `peer` and `host` are ids. */
export type PortStep =
  | Step<'enter', { port: string; device: 'bridge' | 'router' }>
  | Step<'link', { port: string; peer: string }>
  | Step<'output' | 'mirror-output' | 'to-daemon', { port: string; vport: number }>
  | Step<'from-daemon' | 'metadata-request' | 'dns-query', { port: string }>
  | Step<'redirect-in' | 'redirect-out' | 'redirect-skipped', { port: string }>
  | Step<'dscp', { port: string; dscp: number }>
  | Step<'tunnel-output', { port: string; host: string; key: number; isEncrypted?: boolean }>
  | Step<'tunnel-input', { port: string; host: string; key: number }>
  | Step<'vtep-output' | 'vtep-input', { port: string; address: string; vni: number }>

/** A decision of a bridge. */
export type BridgeStep =
  | Step<'mac-lookup', { bridge: Ref; port: string }>
  | Step<'flood', { bridge: Ref; traffic: FloodedTraffic }>
  | Step<'flood-remote-port', { bridge: Ref; host: string; port: string }>
  | Step<'flood-remote-host' | 'flood-input', { bridge: Ref; host: string }>
  | Step<'vlan', { bridge: Ref; vlan: number }>
  | Step<'flood-trunks' | 'stale-mac' | 'proxy-arp', { bridge: Ref }>
  | Step<'dhcp-server-arp' | 'dhcp-unknown-client', { bridge: Ref }>

/** A decision of a router. */
export type RouterStep =
  | Step<'route', { router: Ref; route: string; port: string }>
  | Step<'connected-route' | 'return-path', { router: Ref; port: string }>
  | Step<'fragment', { router: Ref; mtu: number }>
  | Step<'router-arp' | 'await-arp' | 'await-neighbor', { router: Ref }>

/** A step in a chain, a load balancer or connection tracking, or the end of the packet's path. */
export type PolicyStep =
  | Step<'rule-match', { chain: Ref; rule: string; action: string; dnsName?: string }>
  | Step<'observe-only', { chain: Ref }>
  | Step<'mirror', { mirror: Ref }>
  | Step<'balance-new', { vip: Ref; member: string }>
  | Step<'balance-existing', { member: string }>
  | Step<'path-mtu', { host: string; mtu: number }>
  | Step<'balance-reply' | 'meter' | 'replies-only' | 'ct-lookup' | 'ct-commit' | 'ct-stale'>
  | Step<'state-in-agent' | 'nat-in-datapath' | 'balanced-in-datapath'>
  | Step<'drop', { reason: DropReason }>
  | Step<'local', { reason: LocalReason }>

/** One direction of a connection. Addresses are formatted, and IPv6 addresses are in brackets. */
export interface TracedTuple {
  readonly src: string
  readonly srcPort: number
  readonly dst: string
  readonly dstPort: number
}

/** A side effect that the packet would have if it were real. */
export type EffectStep =
  | Step<'learn-mac' | 'change-mac' | 'learn-neighbor', { port: string }>
  | Step<'learn-address', { bridge: Ref }>
  | Step<'send-echo-reply' | 'send-rejection', { port: string }>
  | Step<'send-neighbor-advertisement' | 'send-router-advertisement', { port: string }>
  | Step<'send-icmp-error' | 'send-icmpv6-error', { port: string; type: number; icmpCode: number }>
  | Step<'send-dhcp-reply', { address: string }>
  | Step<'add-connection', { original: TracedTuple; reply: TracedTuple }>
  | Step<'delete-connection' | 'track-fragments'>
  | Step<'request-snat-ports', { held: number }>
  | Step<'member-healthy', { member: string }>
  | Step<'add-affinity', { client: string; member: string }>

/** One line of a trace. */
export type TraceStep = PortStep | BridgeStep | RouterStep | PolicyStep | EffectStep

/** Returns a serializable reference to a device, chain, VIP or mirror. */
export function ref({
  id,
  name,
}: {
  readonly id: string
  readonly name?: string | undefined
}): Ref {
  return { id, name: name ?? id }
}

/** Returns the step for a packet that `router` forwards through `egress`. */
export function routeStep(
  router: Ref,
  route: { readonly id: string },
  egress: { readonly id: string },
): RouterStep {
  // Connected routes are not topology objects. The compiler generates their ids.
  return /^connected6?:/.test(route.id)
    ? { code: 'connected-route', router: ref(router), port: egress.id }
    : { code: 'route', router: ref(router), route: route.id, port: egress.id }
}
