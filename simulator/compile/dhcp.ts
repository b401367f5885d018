/** Compilation of DHCP subnets and hosts into a lease for each bridge and MAC address. */

import { parseCidr, parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { encodeNamedOption } from '../../packet/dhcp-named-option.ts'
import type { DhcpLease } from '../../packet/dhcp-reply.ts'
import type { Dhcp6Lease } from '../../packet/dhcp6-reply.ts'
import { isIpv6 } from '../../topology/cidr.ts'
import type { DhcpHost, DhcpSubnet } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type { VirtualBridge } from '../device/device.ts'
import { addressTag, dhcpTag, type Tag } from '../table/tag.ts'
import { invalidateDevice } from './learned.ts'

const daySeconds = 86_400
/** The number of a client's IPv6 addresses that fit into a message with its options. */
const addresses6Max = 16

/** Maintains the DHCP service of each bridge. */
export class DhcpServices {
  readonly #subnets = new Map<string, DhcpSubnet>()
  /** Keyed by subnet id. */
  readonly #offers = new Map<string, Offer | undefined>()
  readonly #hosts = new Map<string, DhcpHost>()
  /** The ids of DHCP hosts by subnet and by MAC address. */
  readonly #bySubnet = new Map<string, Set<string>>()
  readonly #byMac = new Map<string, Set<string>>()

  /** Applies a batch and pushes the tags of changed leases. `resized` are the bridges with a new MTU. */
  apply(
    changes: readonly Change[],
    bridges: ReadonlyMap<string, VirtualBridge>,
    resized: readonly VirtualBridge[],
    tags: Tag[],
  ): void {
    /** The bridges whose subnets have changed. `hosts` holds the old and new values of changed hosts. */
    const renewed = new Set(resized.map(({ id }) => id))
    const hosts: DhcpHost[] = []
    for (const change of changes) {
      if (change.kind === 'bridge') renewed.add(change.id)
      if (change.kind === 'dhcpSubnet') {
        for (const subnet of [this.#subnets.get(change.id), change.value])
          if (subnet !== undefined) renewed.add(subnet.bridge)
        this.#changeSubnet(change.id, change.value)
      }
      if (change.kind === 'dhcpHost') this.#changeHost(change.id, change.value, hosts)
    }
    if (this.#subnets.size === 0 && renewed.size === 0) return
    for (const id of renewed) this.#renew(bridges.get(id), tags)
    for (const { subnet, mac } of hosts) {
      const bridge = valueAt(bridges, this.#subnets.get(subnet)?.bridge)
      if (bridge !== undefined && !renewed.has(bridge.id)) this.#lease(bridge, mac, tags)
    }
  }

  #changeSubnet(id: string, value: DhcpSubnet | undefined): void {
    if (value === undefined) {
      this.#subnets.delete(id)
      this.#offers.delete(id)
      return
    }
    this.#subnets.set(id, value)
    this.#offers.set(id, compileOffer(value))
  }

  #changeHost(id: string, value: DhcpHost | undefined, changed: DhcpHost[]): void {
    const old = this.#hosts.get(id)
    if (old !== undefined) {
      this.#bySubnet.get(old.subnet)?.delete(id)
      this.#byMac.get(old.mac)?.delete(id)
      changed.push(old)
      this.#hosts.delete(id)
    }
    if (value === undefined) return
    this.#hosts.set(id, value)
    enlist(this.#bySubnet, value.subnet, id)
    enlist(this.#byMac, value.mac, id)
    changed.push(value)
  }

  /** Recompiles the servers and leases of a bridge. */
  #renew(bridge: VirtualBridge | undefined, tags: Tag[]): void {
    if (bridge === undefined) return
    const before = bridge.dhcp
    const subnets = this.#subnetsOf(bridge.id)
    const servers = subnets.map(serverOf).filter((server) => server !== undefined)
    const leases6 = subnets.some(({ subnet }) => isIpv6(subnet)) ? new Map() : undefined
    bridge.dhcp = subnets.length === 0 ? undefined : { servers, leases: new Map(), leases6 }
    const hasSameFamilies = (before?.leases6 === undefined) === (leases6 === undefined)
    if (!hasSameFamilies || String(before?.servers) !== String(bridge.dhcp?.servers)) {
      invalidateDevice(bridge, tags)
      for (const server of [...(before?.servers ?? []), ...servers])
        tags.push(addressTag(bridge.id, server))
    }
    for (const leases of [before?.leases, before?.leases6])
      for (const mac of leases?.keys() ?? []) tags.push(dhcpTag(bridge.id, mac))
    for (const { id } of subnets)
      for (const host of this.#bySubnet.get(id) ?? []) {
        const mac = this.#hosts.get(host)?.mac
        if (mac !== undefined) this.#lease(bridge, mac, tags)
      }
  }

  /** Returns the enabled subnets of a bridge, sorted by id. */
  #subnetsOf(bridge: string): readonly DhcpSubnet[] {
    return [...this.#subnets.values()]
      .filter((subnet) => subnet.enabled && subnet.bridge === bridge)
      .sort(({ id: a }, { id: b }) => (a < b ? -1 : 1))
  }

  #lease(bridge: VirtualBridge, text: string, tags: Tag[]): void {
    const { dhcp } = bridge
    const mac = parseMac(text)
    if (mac === undefined || dhcp === undefined) return
    const hosts = [...(this.#byMac.get(text) ?? [])].flatMap((id) => this.#hosts.get(id) ?? [])
    const served = hosts
      .sort((a, b) => Number(a.subnet > b.subnet) - Number(a.subnet < b.subnet))
      .flatMap((host) => {
        const subnet = this.#subnets.get(host.subnet)
        return subnet?.enabled === true && subnet.bridge === bridge.id ? { host, subnet } : []
      })
    // If several IPv4 subnets have the client, the one with the lowest id wins.
    const first = served.find(({ host }) => !isIpv6(host.address))
    const lease =
      first && compileLease(this.#offers.get(first.subnet.id), first.host, bridge.clientMtu)
    const served6 = served.filter(({ host }) => isIpv6(host.address))
    if (served6.length === 0) dhcp.leases6?.delete(mac)
    else dhcp.leases6?.set(mac, compileLease6(served6))
    if (lease === undefined) dhcp.leases.delete(mac)
    else dhcp.leases.set(mac, lease)
    tags.push(dhcpTag(bridge.id, mac))
  }
}

function serverOf({ server, gateway }: DhcpSubnet): number | undefined {
  return parseIp(server ?? gateway ?? '')
}

/** The part of a lease that is common to all hosts of a subnet. */
type Offer = Omit<DhcpLease, 'mac' | 'address' | 'name' | 'extra'>

function compileOffer(subnet: DhcpSubnet): Offer | undefined {
  const cidr = parseCidr(subnet.subnet)
  const server = serverOf(subnet)
  if (cidr === undefined || server === undefined) return undefined
  return {
    prefixLength: cidr.prefixLength,
    server,
    gateway: subnet.gateway === undefined ? undefined : parseIp(subnet.gateway),
    dnsServers: (subnet.dnsServers ?? []).flatMap((text) => parseIp(text) ?? []),
    mtu: subnet.mtu,
    routes: (subnet.routes ?? []).flatMap(({ dst, gateway }) => {
      const network = parseCidr(dst)
      const via = parseIp(gateway)
      return network === undefined || via === undefined ? [] : [{ dst: network, gateway: via }]
    }),
    leaseSeconds: subnet.leaseSeconds ?? daySeconds,
    domain: subnet.domain,
  }
}

function compileLease(
  offer: Offer | undefined,
  host: DhcpHost,
  clientMtu: number,
): DhcpLease | undefined {
  const mac = parseMac(host.mac)
  const address = parseIp(host.address)
  if (offer === undefined || mac === undefined || address === undefined) return undefined
  const { prefixLength, server, gateway, dnsServers, routes, leaseSeconds, domain } = offer
  const mtus = [offer.mtu ?? 0, clientMtu].filter((mtu) => mtu !== 0)
  return {
    mac,
    address,
    prefixLength,
    server,
    gateway,
    dnsServers,
    mtu: mtus.length === 0 ? undefined : Math.min(...mtus),
    routes,
    leaseSeconds,
    domain,
    name: host.name,
    extra: (host.options ?? []).map(({ option, value }) => encodeNamedOption(option, value)),
  }
}

/** A client gets its addresses of all subnets. For each other setting, the first subnet that has it wins. */
function compileLease6(
  served: readonly { readonly host: DhcpHost; readonly subnet: DhcpSubnet }[],
): Dhcp6Lease {
  const named = [
    ...served.flatMap(({ host }) => host.options ?? []),
    ...served.flatMap(({ subnet: { dnsServers = [], domain } }) => [
      ...(dnsServers.length === 0 ? [] : [{ option: 'dns-server', value: dnsServers.join() }]),
      ...(domain === undefined ? [] : [{ option: 'domain-search', value: domain }]),
    ]),
  ]
  const all = named.map(({ option, value }) => encodeNamedOption(option, value, 6))
  return {
    addresses: served.slice(0, addresses6Max).flatMap(({ host }) => parseIpv6(host.address) ?? []),
    leaseSeconds: Math.min(...served.map(({ subnet }) => subnet.leaseSeconds ?? daySeconds)),
    options: all.filter(({ code }, at) => all.findIndex((option) => option.code === code) === at),
  }
}

function enlist(index: Map<string, Set<string>>, name: string, id: string): void {
  const known = index.get(name)
  if (known === undefined) index.set(name, new Set([id]))
  else known.add(id)
}
