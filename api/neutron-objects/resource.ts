/** Schemas of the Neutron fields that the translation reads. Names follow the Networking API v2.0. */
import { z } from 'zod'
import { canonicalAddress, formatBlock, parseBlock } from '../../topology/cidr.ts'
import { eitherIpSchema, macSchema } from '../../topology/schema/field.ts'
import { givenSchema, neutronResources } from '../../topology/schema/neutron.ts'
import { readRequest } from '../request.ts'

const id = z.string().regex(/^[0-9A-Za-z][0-9A-Za-z-]{0,63}$/, 'must be a UUID')
/** Neutron sends null for an unset field, and omits the field if its extension is not loaded. */
const text = z
  .string()
  .nullish()
  .transform((value) => value ?? '')
const optional = <T extends z.ZodType>(schema: T) =>
  schema.nullish().transform((value) => value ?? undefined)
const list = <T extends z.ZodType>(item: T) =>
  z
    .array(item)
    .nullish()
    .transform((value) => value ?? [])
const isOn = z
  .boolean()
  .nullish()
  .transform((value) => value ?? true)
const address = eitherIpSchema.transform(canonicalAddress)
/** An address or a network, converted to a network without host bits. */
const cidr = z
  .string()
  .transform(networkOf)
  .pipe(z.string({ error: 'must be an address or a network' }))
const mac = z.string().transform((value) => value.toLowerCase().replaceAll('-', ':'))
const route = z.object({ destination: cidr, nexthop: address })
const tpPort = z.int().min(0).max(65_535)

const schemas = {
  qos_policies: z.object({
    id,
    name: text,
    rules: list(
      z.object({
        type: z.string(),
        direction: text,
        max_kbps: optional(z.int()),
        max_burst_kbps: optional(z.int()),
        dscp_mark: optional(z.int()),
      }),
    ),
  }),
  address_groups: z.object({ id, addresses: list(cidr) }),
  security_groups: z.object({
    id,
    name: text,
    stateful: isOn,
    security_group_rules: list(
      z.object({
        id,
        direction: z.enum(['ingress', 'egress']),
        ethertype: z.enum(['IPv4', 'IPv6']),
        protocol: optional(z.coerce.string()),
        port_range_min: optional(tpPort),
        port_range_max: optional(tpPort),
        remote_ip_prefix: optional(cidr),
        remote_group_id: optional(id),
        remote_address_group_id: optional(id),
        created_at: text,
      }),
    ),
  }),
  networks: z.object({
    id,
    name: text,
    admin_state_up: isOn,
    mtu: optional(z.int()),
    qos_policy_id: optional(id),
    'provider:network_type': text,
    'provider:physical_network': text,
    'provider:segmentation_id': optional(z.int()),
    segments: list(z.unknown()),
    ipv4_address_scope: text,
    ipv6_address_scope: text,
    created_at: text,
  }),
  subnets: z.object({
    id,
    network_id: id,
    cidr,
    gateway_ip: optional(address),
    enable_dhcp: isOn,
    dns_nameservers: list(z.string()),
    host_routes: list(route),
    allocation_pools: list(z.object({ start: address, end: address })),
    ipv6_ra_mode: text,
    ipv6_address_mode: text,
  }),
  routers: z.object({
    id,
    name: text,
    admin_state_up: isOn,
    gw_port_id: optional(id),
    external_gateway_info: optional(z.object({ enable_snat: isOn })),
    routes: list(route),
  }),
  /** A field that is added here must be added to what the plugin sends (neutron/ports.py). */
  ports: z.object({
    id,
    network_id: id,
    admin_state_up: isOn,
    mac_address: mac.pipe(macSchema),
    fixed_ips: list(z.object({ subnet_id: id, ip_address: address })),
    device_owner: text,
    device_id: text,
    port_security_enabled: optional(z.boolean()),
    security_groups: list(id),
    allowed_address_pairs: list(z.object({ ip_address: cidr, mac_address: optional(mac) })),
    extra_dhcp_opts: list(
      z.object({ opt_name: z.string(), opt_value: text, ip_version: optional(z.int()) }),
    ),
    qos_policy_id: optional(id),
    dns_name: text,
    'binding:host_id': text,
    'binding:vif_type': text,
    updated_at: text,
  }),
  trunks: z.object({
    id,
    port_id: id,
    sub_ports: list(z.object({ port_id: id, segmentation_id: z.int().min(1).max(4094) })),
    updated_at: text,
  }),
  floatingips: z.object({
    id,
    floating_network_id: id,
    floating_ip_address: address,
    router_id: optional(id),
    port_id: optional(id),
    fixed_ip_address: optional(address),
    port_forwardings: list(
      z.object({
        protocol: z.string(),
        internal_ip_address: address,
        internal_port: optional(tpPort),
        external_port: optional(tpPort),
        internal_port_range: text,
        external_port_range: text,
      }),
    ),
    updated_at: text,
  }),
  /** An Octavia load balancer with all its children. Field names follow Octavia's database. */
  loadbalancers: z.object({
    id,
    enabled: isOn,
    vip: z.object({ ip_address: address, subnet_id: id, port_id: id }),
    additional_vips: list(z.object({ ip_address: address, subnet_id: id })),
    listeners: list(
      z.object({
        id,
        enabled: isOn,
        protocol: z.enum(['TCP', 'UDP']),
        protocol_port: tpPort,
        default_pool_id: optional(id),
      }),
    ),
    pools: list(
      z.object({
        id,
        enabled: isOn,
        session_persistence: optional(z.object({ type: z.string() })),
        health_monitor: optional(
          z.object({
            id,
            enabled: isOn,
            delay: z.int(),
            timeout: z.int(),
            fall_threshold: z.int(),
            rise_threshold: optional(z.int()),
          }),
        ),
        members: list(
          z.object({
            id,
            enabled: isOn,
            ip_address: address,
            protocol_port: tpPort,
            weight: z.int(),
            subnet_id: optional(id),
          }),
        ),
      }),
    ),
  }),
} as const

/** The name of a Neutron collection, such as `ports`. */
export type Resource = (typeof neutronResources)[number]
/** The parsed object type of each resource. */
export type Neutron = { readonly [R in Resource]: z.output<(typeof schemas)[R]> }

const readers: { readonly [R in Resource]: z.ZodType<Neutron[R]> } = {
  ...schemas,
  // Ports arrive by the thousand, so their schema is compiled.
  ports: z.compile(schemas.ports),
}

/** Parses a Neutron object. @throws ApiError code `INVALID_REQUEST`, which names the field */
export function readObject<R extends Resource>(resource: R, given: unknown): Neutron[R] {
  return readRequest(resource, readers[resource], given)
}

const resource = z.enum(neutronResources)
const revision = z.int().min(0)
const change = z.object({
  resource,
  id,
  /** Null if Neutron reports that the object does not exist. */
  object: givenSchema.nullable(),
  /** The stored revision that `compare` returned. The object was read later, so it replaces that revision. */
  replaces: revision.nullish(),
})

/** The current state of an object in Neutron. */
export type NeutronChange = z.output<typeof change>

/** Schemas of the request bodies under `/neutron`. */
export const requests = {
  changes: z.compile(
    z.object({ changes: z.array(change).max(1_000), repair: z.boolean().optional() }),
  ),
  compare: z.object({ revisions: z.partialRecord(resource, z.record(id, revision)) }),
  lease: z.object({ holder: id }),
  news: z.object({ known: z.string().max(64).optional() }),
  plug: z.object({ port: z.string().min(1).max(192), interface: z.string().min(1).max(15) }),
  unplug: z.object({ port: z.string().min(1).max(192) }),
} as const

/** Returns an address as a /32 or /128 network. */
export function hostCidr(ip: string): string {
  return `${ip}/${isIpv4(ip) ? 32 : 128}`
}

/** Returns whether an address or network is IPv4. */
export function isIpv4(ip: string): boolean {
  return !ip.includes(':')
}

function networkOf(value: string): string | undefined {
  const block = parseBlock(value.includes('/') ? value : hostCidr(value))
  return block && formatBlock(block)
}
