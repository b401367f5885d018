/**
 * Sequential creation of 10,000 endpoints with Docker's calls (RequestAddress, CreateEndpoint, Join). The
 * real driver and the etcd store run on four hosts that share one bridge, each with an in-memory datapath. No
 * interface is created, so the kernel's time is excluded.
 *
 * The row compares the last thousand endpoints with the first thousand after a warm-up. It uses the CPU time
 * of all four hosts, which background load affects less than elapsed time.
 */

import type { Link, Links } from '../../datapath/link.ts'
import type { CallContext } from '../../driver/plugin/call.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { openEtcdStore } from '../../topology/store/etcd/open.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { contextOn, dockerId, endpointBody, joinBody, networkBody } from '../driver/agent.ts'
import { EtcdCluster } from '../lab/etcd/etcd-cluster.ts'
import type { Row } from './row.ts'

const part = 1_000
const warmUp = 2_000
const hostCount = 4
const subnet = '10.16.0.0/12'
const gateway = '10.16.0.1/12'
const options = { 'org.midonet.bridge': 'shared' }

interface Host {
  readonly context: CallContext
  readonly network: string
  readonly pool: string
  close(): Promise<void>
}

export async function benchEndpoints(count = 10_000): Promise<Row[]> {
  const etcd = await EtcdCluster.start(1)
  const hosts: Host[] = []
  try {
    for (let at = 0; at < hostCount; at++) hosts.push(await openHost(etcd.url, at))
    const attachMany = async (first: number, end: number): Promise<number> => {
      const before = process.cpuUsage()
      for (let at = first; at < end; at++) {
        const host = hosts[at % hostCount]
        if (host !== undefined) await attach(host, dockerId(0x1000 + at))
      }
      const { user, system } = process.cpuUsage(before)
      return (user + system) / 1000 / (end - first)
    }
    await attachMany(0, warmUp)
    const first = await attachMany(warmUp, warmUp + part)
    await attachMany(warmUp + part, count - part)
    const last = await attachMany(count - part, count)
    const facts = { unit: 'ms, last 1000 : first 1000', goal: 1.2, better: 'lower' } as const
    return [{ name: 'endpoints-10k', ...facts, ours: last, peer: first }]
  } finally {
    for (const host of hosts) await host.close()
    await etcd.stop()
  }
}

/** Creates a host with a network on the shared bridge. */
async function openHost(url: string, at: number): Promise<Host> {
  const id = `host-${at}`
  const store = await openEtcdStore(url, { host: id })
  const now = () => performance.now()
  const forwarder = new Forwarder({ datapath: new MemoryDatapath(), host: id, now, epoch: at + 1 })
  store.watch((batch) => forwarder.apply(batch))
  forwarder.adopt()
  const ticks = setInterval(() => forwarder.tick(), 250)
  await store.transact((draft) => draft.put('host', { id, name: id }))
  const context: CallContext = { ...contextOn(store, id, now), links: new NoLinks() }
  const network = dockerId(1 + at)
  const { PoolID } = await call(context, 'IpamDriver.RequestPool', {
    AddressSpace: 'midonet-global',
    Pool: subnet,
    Options: {},
  })
  await call(context, 'IpamDriver.RequestAddress', {
    PoolID,
    Address: gateway.split('/')[0],
    Options: { RequestAddressType: 'com.docker.network.gateway' },
  })
  const body = networkBody({ id: network, subnet, gateway, options })
  await call(context, 'NetworkDriver.CreateNetwork', body)
  const close = async () => {
    clearInterval(ticks)
    await store.close()
  }
  return { context, network, pool: String(PoolID), close }
}

/** Makes the calls that Docker makes when a container starts. */
async function attach({ context, network, pool }: Host, id: string): Promise<void> {
  const asked = { PoolID: pool, Address: '', Options: {} }
  const { Address } = await call(context, 'IpamDriver.RequestAddress', asked)
  const body = endpointBody(network, id, String(Address))
  await call(context, 'NetworkDriver.CreateEndpoint', body)
  const sandbox = { SandboxKey: `/var/run/docker/netns/${id.slice(0, 12)}` }
  await call(context, 'NetworkDriver.Join', { ...joinBody(network, id), ...sandbox })
}

async function call(
  context: CallContext,
  name: string,
  body: object,
): Promise<Readonly<Record<string, unknown>>> {
  const answer = { ...networkCalls, ...ipamCalls }[name]
  return { ...(await answer?.(context, body)) }
}

/** An implementation of `Links` that does nothing. */
class NoLinks implements Links {
  list = (): readonly Link[] => []
  find = (): undefined => undefined
  createVeth(): void {}
  remove(): void {}
  async removeInBackground(): Promise<void> {}
  setUp(): void {}
  setDown(): void {}
  setMtu(): void {}
  addAddress(): void {}
  removeAddress(): void {}
  addresses = (): readonly never[] => []
  addresses6 = (): readonly never[] => []
  setRoute(): void {}
  removeRoute(): void {}
  setReserved(): void {}
  reservedSubnets = (): readonly never[] => []
  routes = (): readonly never[] => []
  routes6 = (): readonly never[] => []
}
