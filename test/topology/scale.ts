/**
 * A cluster of many hosts in one process, on a virtual clock. Three hosts have a full store and a compiled
 * topology, as an agent does. The others only run the watch, because their identical copies would not fit
 * into memory. The driver, the gateway's plan, validation, messages and watches are real. etcd and the network are a model
 * (fake-etcd.ts).
 */

import { bindEndpoint, createEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { planUplinks } from '../../gateway/uplink/uplink.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { requestAddress, requestPool } from '../../topology/ipam.ts'
import { kinds } from '../../topology/model.ts'
import { type Follower, ReplicationLoop } from '../../topology/store/etcd/follow.ts'
import type { Origin } from '../../topology/store/etcd/history.ts'
import { Lease } from '../../topology/store/etcd/lease.ts'
import { ReplicaFile } from '../../topology/store/etcd/replica.ts'
import { EtcdStore } from '../../topology/store/etcd/store.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Draft, Store } from '../../topology/store/store.ts'
import { dockerId } from '../driver/agent.ts'
import type { PlayedNetwork } from '../driver/docker-calls.ts'
import { seed } from '../effort.ts'
import { randomOf } from '../lab/random.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { type Costs, type FakeClient, FakeEtcd } from './fake-etcd.ts'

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
const endpointId = (at: number): string => dockerId(0xe000_0000 + at)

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
  readonly etcd: FakeEtcd
  readonly size: Size
  readonly wholes: Whole[] = []
  readonly others: Listener[] = []
  readonly #random = randomOf(seed)
  #isDriven = false

  constructor(size: Size, costs?: Costs) {
    this.etcd = new FakeEtcd(this.clock, costs)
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
    await this.clock.until(() => isDone, 600_000)
    this.#isDriven = false
    return work
  }

  /** Opens a host's store, which is empty until it has read etcd. */
  async openWhole(at: number): Promise<Whole> {
    const whole = this.startWhole(at, this.etcd.client())
    await this.clock.until(() => whole.store.problem === undefined)
    return whole
  }

  /** Like `openWhole`, but does not wait. */
  startWhole(at: number, client: FakeClient): Whole {
    const host = hostId(at)
    const store = new EtcdStore({
      client,
      host,
      objects: new Objects(),
      revision: 0,
      origin: undefined,
      lease: new Lease(client, host),
      replica: new ReplicaFile(undefined),
      clock: this.clock,
      random: () => this.#random.below(2 ** 20) / 2 ** 20,
    })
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

  /** Adds counting hosts that are up to date. Only the first reads a snapshot, because all would not fit in memory. */
  async openFollowers(count: number): Promise<void> {
    const first = this.#openFollower(undefined)
    await this.clock.until(() => first.origin !== undefined)
    while (this.others.length < count) this.#openFollower(first.origin)
  }

  #openFollower(start: Origin | undefined): Follower {
    const client = this.etcd.client()
    const { clock, etcd } = this
    let origin = start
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
    return follower
  }

  /** Writes all hosts, networks, uplinks and ports through one store. */
  async fill({ store }: { readonly store: Store }): Promise<void> {
    const { hosts, ports, networkPorts, networkHosts } = this.size
    const write = async (count: number, step: number, put: (draft: Draft, at: number) => void) => {
      for (let first = 0; first < count; first += step)
        await this.settle(() =>
          store.transact((draft) => {
            for (let at = first; at < Math.min(count, first + step); at++) put(draft, at)
          }),
        )
    }
    await write(1, 1, (draft) => draft.put('tunnelZone', { id: 'zone', encapsulation: 'vxlan' }))
    await write(hosts, perTransaction, putHost)
    await write(Math.ceil(ports / networkPorts), 1, (draft, network) => {
      for (let at = 0; at < networkHosts; at++)
        putNetwork(draft, this.placeOf(network * networkPorts + at))
    })
    await write(hosts, 1, (draft, at) => planUplinks(draft, hostId(at), []))
    await write(ports, perTransaction, (draft, at) => putEndpoint(draft, at, this.placeOf(at)))
  }

  /** Returns the host of a port, and that host's network. Each engine has its own network on a shared bridge. */
  placeOf(port: number): Place {
    const { hosts, networkPorts, networkHosts } = this.size
    const number = Math.floor(port / networkPorts)
    const host = (number * 13 + ((port % networkPorts) % networkHosts)) % hosts
    const prefix = `10.${number >> 8}.${number & 255}`
    const id = dockerId(number * hosts + host)
    return { host: hostId(host), network: { id, prefix, pool: `midonet-local_${prefix}.0-24` } }
  }

  /** Waits until all hosts have the last revision, and returns the time since `sinceMs`. */
  async seenByAll(sinceMs: number): Promise<number> {
    const last = this.others.at(-1)
    const { revision } = this.etcd
    await this.clock.until(() => (last?.revision ?? revision) >= revision)
    const holds = () =>
      this.others.every((listener) => listener.revision >= revision) &&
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
}

interface Place {
  readonly host: string
  readonly network: PlayedNetwork
}

function putHost(draft: Draft, at: number): void {
  const id = hostId(at)
  const address = `192.${168 + (at >> 16)}.${(at >> 8) & 255}.${at & 255}`
  const own = { name: 'eth0', mtu: 1500, up: true, addresses: [`${address}/8`] }
  draft.put('host', { id, name: id, interfaces: [own] })
  draft.put('zoneMember', { id: `zone_${id}`, zone: 'zone', host: id, address })
  announceAgent(draft, id, joined)
}

function putNetwork(draft: Draft, { host, network: { id, prefix } }: Place): void {
  const [subnet, gateway] = [`${prefix}.0/24`, `${prefix}.1`]
  const pool = requestPool(draft, { space: 'midonet-local', subnet })
  requestAddress(draft, pool.id, { address: gateway, gateway: true, host })
  createNetwork(draft, {
    id,
    hostId: host,
    options: readNetworkOptions({
      'com.docker.network.generic': { 'org.midonet.bridge': `net-${prefix}` },
    }),
    host: [],
    subnets6: [],
    subnets: [{ subnet, gateway: `${gateway}/24` }],
    newId: () => id,
  })
}

function putEndpoint(draft: Draft, at: number, { host, network }: Place): void {
  const id = endpointId(at)
  const endpoint = createEndpoint(draft, {
    id,
    network: network.id,
    host,
    address: `${requestAddress(draft, network.pool ?? '', { host })}/24`,
    address6: undefined,
    mac: undefined,
    securityGroups: [],
  })
  bindEndpoint(draft, endpoint, linkNames(id).host, `/var/run/docker/netns/${id.slice(0, 12)}`)
  draft.put('portActive', { id, host })
  draft.put('dockerName', { id, host, names: [`container-${at}`] })
}
