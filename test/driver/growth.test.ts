/** The work of the driver's transactions in stores of different sizes, counted as objects that they read. */
import test from 'ava'
import { handleCni } from '../../driver/cni/cni.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import type { Kind, ObjectOf } from '../../topology/model.ts'
import { Objects } from '../../topology/store/objects.ts'
import { ReplicaStore } from '../../topology/store/replica.ts'
import type { Entry } from '../../topology/store/store.ts'
import { contextOn, hostId } from './agent.ts'
import { DockerCalls } from './docker-calls.ts'
import { FakeContainers } from './fake-container.ts'

class CountedObjects extends Objects {
  /** The number of objects that have been read, by kind. */
  reads: Partial<Record<Kind, number>> = {}

  override get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined {
    this.#add(kind, 1)
    return super.get(kind, id)
  }

  override list<K extends Kind>(kind: K): readonly ObjectOf<K>[] {
    this.#add(kind, super.list(kind).length)
    return super.list(kind)
  }

  override *holders(mark: string): Generator<Entry> {
    for (const entry of super.holders(mark)) {
      this.#add(entry.kind, 1)
      yield entry
    }
  }

  #add(kind: Kind, count: number): void {
    this.reads[kind] = (this.reads[kind] ?? 0) + count
  }
}

/** Counts the reads of each operation beside `size` networks, with `size` containers on the networks that it uses. */
async function readsBeside(size: number) {
  const objects = new CountedObjects()
  const journal = { write: async () => {}, rewrite: async () => {}, close: async () => {} }
  const store = new ReplicaStore(journal, { revision: 0, objects })
  await store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  await store.transact((draft) => draft.put('chain', { id: 'web', name: 'web' }))
  const context = contextOn(store, hostId)
  const calls = { ...networkCalls, ...ipamCalls }
  const docker = new DockerCalls(hostId, async (name, body) => calls[name]?.(context, body))
  const { open: openContainer } = new FakeContainers(context.links)
  const cni = async (command: string, container: string, securityGroups?: string[]) => {
    const netns = { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 }
    const ipam = { type: 'midonet', subnet: '10.9.0.0/24' }
    const config = { name: 'blue', type: 'midonet-cni', ipam, securityGroups }
    const body = { command, network: 'blue', container, ifname: 'eth0', netns, config }
    const response = await handleCni({ context, openContainer }, body)
    if ('error' in response) throw new RangeError(response.error.msg)
  }
  const network = await docker.createNetwork({ prefix: '10.1.0', ipam: 'midonet' })
  for (let at = 0; at < size; at++) {
    await docker.createNetwork({ prefix: `10.2.${at}`, ipam: 'midonet', bridge: `net-${at}` })
    await docker.start(network)
    await cni('ADD', `other-${at}`, ['web'])
  }
  const count = async (operation: () => Promise<unknown>) => {
    objects.reads = {}
    await operation()
    return { ...objects.reads }
  }
  const settings = { prefix: '10.3.0', ipam: 'midonet', bridge: 'new' } as const
  const reads = {
    container: await count(async () => docker.stop(await docker.start(network))),
    attachment: await count(() => cni('ADD', 'new').then(() => cni('DEL', 'new'))),
    member: await count(() => cni('ADD', 'new', ['web']).then(() => cni('DEL', 'new'))),
    network: await count(async () => docker.deleteNetwork(await docker.createNetwork(settings))),
  }
  await store.close()
  return reads
}

test('containers, attachments, group members and networks read no more objects in a larger store', async (t) => {
  const few = await readsBeside(3)
  t.true((few.container.endpoint ?? 0) > 0)
  t.deepEqual(await readsBeside(30), few)
})
