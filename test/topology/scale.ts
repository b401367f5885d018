/**
 * A cluster of many hosts in one process, on a virtual clock. Three hosts have a full store and a compiled
 * topology, as an agent does. The others only run the watch, because their identical copies would not fit
 * into memory. Transactions, validation, messages and watches are real. etcd and the network are a model
 * (fake-etcd.ts).
 */
import { bindEndpoint, createEndpoint, linkNames } from '../../driver/model/endpoint.ts'
import { createNetwork } from '../../driver/model/network.ts'
import { readNetworkOptions } from '../../driver/model/options.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { requestAddress, requestPool } from '../../topology/ipam.ts'
import { kinds } from '../../topology/model.ts'
import { type Follower, ReplicationLoop } from '../../topology/store/etcd/follow.ts'
import type { Origin } from '../../topology/store/etcd/history.ts'
import { Lease } from '../../topology/store/etcd/lease.ts'
import { ReplicaFile } from '../../topology/store/etcd/replica.ts'
import { EtcdStore } from '../../topology/store/etcd/store.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Draft } from '../../topology/store/store.ts'
import { type FakeClient, FakeEtcd } from './fake-etcd.ts'
import { VirtualClock } from './virtual-clock.ts'

/** The dimensions of a cluster. */
export interface Size {
  readonly hosts: number
  readonly ports: number
  /** The number of ports per network, and the number of hosts that they are on. */
  readonly networkPorts: number
  readonly networkHosts: number
}

const perTransaction = 250
const joined = '2026-01-01T00:00:00Z'

/** Returns the id of a host. */
export const hostId = (at: number): string => `host-${String(at).padStart(4, '0')}`
const networkId = (at: number): string => at.toString(16).padStart(8, '0').repeat(8)
const endpointId = (at: number): string => `e${at.toString(16).padStart(7, '0')}`.repeat(8)

/** A host with a full store and a compiled topology. */
export interface Whole {
  readonly client: FakeClient
  readonly store: EtcdStore
  readonly topology: VirtualTopology
}

/** A host that only counts watch events. */
export interface Listener {
  readonly client: FakeClient
  readonly follow: ReplicationLoop
  revision: number
  events: number
  atMs: number
}

/** The simulated cluster. */
export class ScaleWorld {
  readonly clock = new VirtualClock()
  readonly etcd = new FakeEtcd(this.clock)
  readonly size: Size
  readonly wholes: Whole[] = []
  readonly others: Listener[] = []
  #endpoints = 0
  #isDriven = false

  constructor(size: Size) {
    this.size = size
  }

  /** Runs `run` while advancing the virtual clock, one caller at a time, and rethrows its error. */
  async settle<T>(run: () => Promise<T>): Promise<T> {
    if (this.#isDriven) return run()
    this.#isDriven = true
    const work = run()
    let isDone = false
    const done = (): void => {
      isDone = true
    }
    work.then(done, done)
    await this.clock.until(() => isDone)
    this.#isDriven = false
    return work
  }

  /** Opens a host's store, which is empty until it has read etcd. */
  async openWhole(at: number): Promise<Whole> {
    const host = hostId(at)
    const client = this.etcd.client()
    const store = new EtcdStore({
      client,
      host,
      objects: new Objects(),
      revision: 0,
      origin: undefined,
      lease: new Lease(client, host),
      replica: new ReplicaFile(undefined),
      clock: this.clock,
    })
    await this.clock.until(() => store.problem === undefined)
    const whole = { client, store, topology: new VirtualTopology(host) }
    this.wholes.push(whole)
    return whole
  }

  /** Compiles the store's content and follows its changes. */
  compile({ store, topology }: Whole): void {
    // TypeScript cannot relate the value's type to the kind.
    const changes = kinds.flatMap((kind) =>
      store.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
    )
    topology.apply({ revision: store.revision, changes })
    store.watch((batch) => topology.apply(batch))
  }

  /** Adds a counting host that is up to date. */
  openFollower(): void {
    const client = this.etcd.client()
    const { clock, etcd } = this
    let origin: Origin = { cluster: 'fa', revision: etcd.revision }
    const counts = { client, revision: etcd.revision, events: 0, atMs: 0 }
    const follower: Follower = {
      get origin() {
        return origin
      },
      replace(_entries, at) {
        origin = at
      },
      online: () => {},
      apply(events, at) {
        origin = at
        counts.revision = at.revision
        counts.events += events.length
        counts.atMs = clock.now()
      },
    }
    this.others.push(
      Object.assign(counts, { follow: new ReplicationLoop(client, follower, clock) }),
    )
  }

  /** Writes all hosts, networks and ports through one store. */
  async fill({ store }: Whole): Promise<void> {
    const { hosts, ports, networkPorts } = this.size
    await this.settle(() =>
      store.transact((draft) => draft.put('tunnelZone', { id: 'zone', encapsulation: 'vxlan' })),
    )
    for (let first = 0; first < hosts; first += perTransaction)
      await this.settle(() =>
        store.transact((draft) => {
          for (let at = first; at < Math.min(hosts, first + perTransaction); at++)
            putHost(draft, at)
        }),
      )
    for (let at = 0; at * networkPorts < ports; at++)
      await this.settle(() => store.transact((draft) => putNetwork(draft, at)))
    while (this.#endpoints < ports) {
      const end = Math.min(ports, this.#endpoints + perTransaction)
      await this.settle(() =>
        store.transact((draft) => {
          for (let at = this.#endpoints; at < end; at++) this.#putEndpoint(draft, at)
        }),
      )
      this.#endpoints = end
    }
  }

  /** Adds an endpoint with the three transactions that Docker's calls cause. */
  async addEndpoint({ store }: Whole): Promise<void> {
    const at = this.#endpoints++
    const { host, network } = this.#placeOf(at)
    const { value } = await this.settle(() =>
      store.transact((draft) => requestAddress(draft, poolOf(network), { host })),
    )
    await this.settle(() => store.transact((draft) => create(draft, at, network, host, value)))
    await this.settle(() =>
      store.transact((draft) => {
        const endpoint = draft.get('endpoint', endpointId(at))
        if (endpoint !== undefined)
          bindEndpoint(draft, endpoint, linkNames(endpoint.id).host, undefined)
      }),
    )
  }

  /** Waits until all hosts have the last revision, and returns the time since `sinceMs`. */
  async seenByAll(sinceMs: number): Promise<number> {
    const last = this.others.at(-1)
    const { revision } = this.etcd
    await this.clock.until(() => (last?.revision ?? revision) >= revision)
    const holds = () =>
      this.others.every((one) => one.revision >= revision) &&
      this.wholes.every(({ store }) => store.etcdRevision >= revision)
    await this.clock.until(holds)
    return Math.max(0, ...this.others.map(({ atMs }) => atMs)) - sinceMs
  }

  async close(): Promise<void> {
    const closing = [
      ...this.wholes.map(({ store }) => store.close()),
      ...this.others.map(({ follow }) => follow.close()),
    ]
    await this.settle(() => Promise.all(closing))
  }

  #placeOf(at: number): { readonly host: string; readonly network: number } {
    const { hosts, ports, networkPorts, networkHosts } = this.size
    const network = Math.floor((at % ports) / networkPorts)
    return { host: hostId((network * 13 + (at % networkHosts)) % hosts), network }
  }

  #putEndpoint(draft: Draft, at: number): void {
    const { host, network } = this.#placeOf(at)
    const address = requestAddress(draft, poolOf(network), { host })
    create(draft, at, network, host, address)
    const endpoint = draft.get('endpoint', endpointId(at))
    if (endpoint !== undefined)
      bindEndpoint(draft, endpoint, linkNames(endpoint.id).host, undefined)
  }
}

const subnetOf = (network: number): string => `10.${network >> 8}.${network & 255}`
const poolOf = (network: number): string => `midonet_${subnetOf(network)}.0-24`

function putHost(draft: Draft, at: number): void {
  const id = hostId(at)
  const address = `192.${168 + (at >> 16)}.${(at >> 8) & 255}.${at & 255}`
  const own = { name: 'eth0', mtu: 1500, up: true, addresses: [`${address}/8`] }
  draft.put('host', { id, name: id, interfaces: [own] })
  draft.put('zoneMember', { id: `zone_${id}`, zone: 'zone', host: id, address })
  draft.put('hostAlive', { id, since: joined })
}

function putNetwork(draft: Draft, at: number): void {
  const [subnet, gateway] = [`${subnetOf(at)}.0/24`, `${subnetOf(at)}.1`]
  const { id } = requestPool(draft, { space: 'midonet', subnet })
  requestAddress(draft, id, { address: gateway, gateway: true })
  createNetwork(draft, {
    id: networkId(at),
    options: readNetworkOptions({}),
    host: [],
    subnets6: [],
    subnets: [{ subnet, gateway: `${gateway}/24` }],
    newId: () => networkId(at),
  })
}

function create(draft: Draft, at: number, network: number, host: string, address: string): void {
  createEndpoint(draft, {
    id: endpointId(at),
    network: networkId(network),
    host,
    address: `${address}/24`,
    address6: undefined,
    mac: undefined,
    securityGroups: [],
  })
}
