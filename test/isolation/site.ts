/**
 * One host on any datapath, with networks and containers as the driver creates them. Networks 1 to 3 share a
 * router with an uplink. Container N.M has the addresses 10.N.0.M and fd00:N::M.
 */

import { createEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { macOfEndpoint, macOfGateway } from '../../driver/model/endpoint/mac.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { putNames } from '../../driver/model/policy/peers.ts'
import { Forwarder, type ForwarderDependencies } from '../../forwarder/forwarder.ts'
import { noDevices } from '../../forwarder/tunnels.ts'
import { type Condition, kinds } from '../../topology/model.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Change, Draft, Store } from '../../topology/store/store.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import type { Delivered, World } from '../datapath/net.ts'
import { ethernet, type Payload } from './frames.ts'

const host = 'h'

/** The port and the addresses of a container or host. */
export interface SiteEndpoint {
  readonly id: string
  readonly network: number
  readonly mac: string
  readonly ip: string
  readonly ip6: string
}

/** Returns container `number` of a network. */
export function endpointAt(network: number, number: number): SiteEndpoint {
  const ip = `10.${network}.0.${number}`
  const mac = number === 1 ? macOfGateway(`${ip}/24`) : macOfEndpoint(`${ip}/24`, '')
  return { id: `c${network}-${number}`, network, mac, ip, ip6: `fd00:${network}::${number}` }
}

/** The host's end of the uplink. */
export const outside: SiteEndpoint = {
  ...{ id: 'uplink', network: 0, mac: '02:00:00:00:00:01' },
  ...{ ip: '169.254.1.1', ip6: 'fd99::1' },
}

/** The addresses of the host's external interface. */
export const hostAddresses = { ip: '198.51.100.1', ip6: '2001:db8:99::1' } as const

/** A security group rule. */
export type Rule = readonly [action: 'accept' | 'drop', condition?: Condition]

/** The options with which a container joins its network. */
export interface Attachment {
  readonly groups?: readonly string[]
  readonly allowed?: readonly string[]
  readonly sandbox?: string
  readonly policy?: Policy | undefined
  /** The name by which policies refer to the container. */
  readonly name?: string
}

/** A builder for the topology. */
export class Plan {
  readonly draft: Draft

  constructor(draft: Draft) {
    this.draft = draft
    draft.put('host', { id: host, name: host })
  }

  /** Adds a network. Network 4 has a separate router. */
  network(number: number, options: Record<string, unknown> = {}): void {
    const gateway = endpointAt(number, 1)
    createNetwork(this.draft, {
      ...{ id: `n${number}`, host: [], hostId: host, newId: () => 'shared' },
      options: readNetworkOptions({
        ...(number < 4 && { 'org.midonet.router': 'shared' }),
        ...options,
      }),
      subnets: [{ subnet: `10.${number}.0.0/24`, gateway: `${gateway.ip}/24` }],
      subnets6: [{ subnet: `fd00:${number}::/64`, gateway: `${gateway.ip6}/64` }],
    })
    putNames(this.draft, { id: `n${number}`, host, names: [`n${number}`] })
  }

  /** Adds a VIP for a TCP and UDP port of one member. Port 0 stands for all. */
  vip(address: string, member: SiteEndpoint, port = 0): void {
    const [loadBalancer, pool, adminUp] = ['balancer', 'pool', true]
    this.draft.put('loadBalancer', { id: loadBalancer, router: 'shared', adminUp })
    this.draft.put('balancerPool', { id: pool, loadBalancer, adminUp })
    this.draft.put('poolMember', {
      id: 'member',
      pool,
      address: address.includes(':') ? member.ip6 : member.ip,
      port,
      weight: 1,
      adminUp,
    })
    for (const protocol of ['tcp', 'udp'] as const)
      this.draft.put('vip', {
        ...{ id: protocol, loadBalancer, pool, address, protocol },
        ...{ port, persistence: 'none', adminUp },
      })
  }

  uplink(): void {
    const { id, mac, ip, ip6 } = outside
    const [router, weight] = ['shared', 100]
    this.draft.put('port', {
      ...{ id, kind: 'router', router, adminUp: true, mac: '02:00:00:00:00:02' },
      ...{ addresses: ['169.254.1.2/30'], addresses6: ['fd99::2/64'] },
      ...{ neighbors: [{ address: ip, mac }], neighbors6: [{ address: ip6, mac }] },
    })
    for (const [all, gateway] of [
      ['0.0.0.0/0', ip],
      ['::/0', ip6],
    ] as const)
      this.draft.put('route', {
        id: `to-${gateway}`,
        router,
        src: all,
        dst: all,
        action: 'port',
        port: id,
        gateway,
        weight,
      })
    this.draft.put('uplink', {
      id,
      router,
      host,
      interface: 'mu0',
      hostAddress: `${ip}/30`,
      hostMac: mac,
    })
    this.#bind(id)
  }

  /** Adds the ingress chain of a group, or its egress chain if the name is `NAME-out`. */
  group(name: string, ...rules: readonly Rule[]): void {
    this.draft.put('chain', { id: name, name })
    for (const [position, [kind, condition]] of rules.entries())
      this.draft.put('rule', {
        id: `${name}-${position}`,
        chain: name,
        position,
        action: { kind },
        ...(condition && { condition }),
      })
  }

  container(
    { id, network, ip, ip6 }: SiteEndpoint,
    { groups = [], allowed, sandbox, policy, name }: Attachment = {},
  ): void {
    const endpoint = createEndpoint(this.draft, {
      ...{ id, network: `n${network}`, host, address: `${ip}/24`, address6: `${ip6}/64` },
      ...{ mac: undefined, securityGroups: groups, allowedAddresses: allowed, policy },
      hostAddresses: () => [`${hostAddresses.ip}/24`, `${hostAddresses.ip6}/64`],
    })
    if (name !== undefined) putNames(this.draft, { id, host, names: [name] })
    if (sandbox !== undefined) this.draft.put('endpoint', { ...endpoint, sandbox })
    this.#bind(id)
  }

  /** Adds a port without source validation, such as a host's network card. */
  cable({ id, network }: SiteEndpoint): void {
    this.draft.put('port', { id, kind: 'bridge', bridge: `n${network}`, adminUp: true })
    this.#bind(id)
  }

  #bind(id: string): void {
    this.draft.put('binding', { id, host, interface: id })
  }
}

/** A running topology into which tests inject frames. */
export class Site {
  readonly store: Store
  readonly forwarder: Forwarder
  /** The number of frames that have left through any interface. */
  deliveries = 0
  readonly #world: World

  private constructor(store: Store, world: World, settings: Partial<ForwarderDependencies>) {
    this.store = store
    this.#world = world
    const now = () => performance.now()
    this.forwarder = new Forwarder({
      datapath: world.datapath,
      host,
      now,
      epoch: 1,
      tunnels: noDevices,
      ...settings,
    })
    const changes = kinds.flatMap((kind) =>
      store.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
    )
    this.forwarder.apply({ revision: store.revision, changes })
    store.watch((batch) => this.forwarder.apply(batch))
  }

  static async open(
    write: (plan: Plan) => void,
    world = memoryWorld(new MemoryDatapath()),
    settings: Partial<ForwarderDependencies> = {},
  ): Promise<Site> {
    const store = await openMemoryStore()
    await store.transact((draft) => write(new Plan(draft)))
    return new Site(store, world, settings)
  }

  async change(write: (plan: Plan) => void): Promise<void> {
    await this.store.transact((draft) => write(new Plan(draft)))
  }

  /** Adds or removes the addresses that a container has resolved for a DNS entry. */
  setResolved(
    from: SiteEndpoint,
    name: string,
    addresses: readonly string[],
    isMember = true,
  ): void {
    const resolved = addresses.map((address) => ({
      port: from.id,
      group: dnsGroupId(name),
      address,
    }))
    this.forwarder.setResolved(resolved, isMember)
  }

  /** Injects a frame and returns the frames that leave as a result. */
  inject(from: SiteEndpoint, frame: Uint8Array): readonly Delivered[] {
    while (this.forwarder.prepare());
    this.#world.send(from.id, frame)
    while (this.forwarder.round(64) > 0);
    const delivered = this.#world.take()
    this.deliveries += delivered.length
    return delivered
  }

  /** Like `inject`, with an agent that has prepared its flows and then discards all upcalls. */
  injectWithoutAgent(from: SiteEndpoint, frame: Uint8Array): readonly Delivered[] {
    while (this.forwarder.prepare());
    this.#world.send(from.id, frame)
    this.#world.datapath.receive(64, () => undefined)
    return this.#world.take()
  }

  /** Returns whether a packet is delivered. It is sent twice, so that the installed flow is tested too. */
  delivers(
    from: SiteEndpoint,
    to: SiteEndpoint,
    payload: Payload,
    tags: readonly number[] = [],
    mac = from.mac,
  ): boolean {
    const next = from.network === to.network ? to : endpointAt(from.network, 1)
    const frame = ethernet(mac, next.mac, payload, tags)
    return [frame, frame]
      .flatMap((copy) => this.inject(from, copy))
      .some(({ name }) => name === to.id)
  }

  /** The codes of the drop reasons so far. */
  get drops(): readonly string[] {
    return Object.keys(this.forwarder.status().dropsByCode)
  }
}
