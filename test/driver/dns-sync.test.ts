/** Name resolution between the containers of two engines that share a store without a Swarm. */

import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { readContainer } from '../../driver/container/record.ts'
import type { DriverContext } from '../../driver/context.ts'
import { NameSync } from '../../driver/dns/sync.ts'
import type { DockerContainer } from '../../driver/engine/docker.ts'
import type { DockerMirror } from '../../driver/engine/mirror.ts'
import {
  bindEndpoint,
  createEndpoint,
  deleteEndpoint,
} from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Store } from '../../topology/store/store.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { manualClock } from '../runtime/virtual-clock.ts'
import { eventually } from '../wait.ts'
import { contextOf, dockerId, dockerNetwork } from './agent.ts'
import { FakeDocker } from './fake-docker.ts'
import { FakeLiveness } from './fake-liveness.ts'

const own = '127.0.0.1\tlocalhost\n'
const hosts = ['h1', 'h2'] as const
type HostName = (typeof hosts)[number]
const networks = { h1: dockerId(1), h2: dockerId(2) }

/** A fake engine with a container directory like Docker's. */
class FakeEngine extends FakeDocker {
  readonly root = mkdtempSync(join(tmpdir(), 'midonet-other-'))
  override containers: DockerContainer[] = []
  /** The nft scripts that were run in its containers. */
  readonly filters: string[] = []
  readonly #aliases = new Map<string, readonly string[]>()

  /** Simulates `docker create`, and also `docker start` if an endpoint is given. */
  add(id: string, name: string, network: string, endpoint: string, aliases: readonly string[]) {
    mkdirSync(join(this.root, 'var/lib/docker/containers', id), { recursive: true })
    this.#aliases.set(id, aliases)
    writeFileSync(this.file(id, 'hosts'), own)
    const endpoints = [{ id: endpoint, network, networkName: 'shop', addresses: [] }]
    const container = { id, name, labels: {}, image: 'image', endpoints }
    writeFileSync(this.file(id, 'config.v2.json'), JSON.stringify(this.#describe(container, false)))
    if (endpoint !== '') this.containers.push(container)
  }

  override describe(id: string) {
    const found = this.containers.find((container) => container.id === id)
    return found && this.#describe(found)
  }

  #describe({ id, name, endpoints }: DockerContainer, runs = true) {
    const Networks = Object.fromEntries(
      endpoints.map((endpoint) => [
        endpoint.networkName,
        {
          ...(runs && { NetworkID: endpoint.network, EndpointID: endpoint.id }),
          Aliases: this.#aliases.get(id),
        },
      ]),
    )
    return { Name: `/${name}`, NetworkSettings: { Networks } }
  }

  file(id: string, name: string): string {
    return join(this.root, 'var/lib/docker/containers', id, name)
  }

  hosts(id: string): string {
    return readFileSync(this.file(id, 'hosts'), 'utf8')
  }
}

interface Host {
  readonly context: DriverContext
  readonly engine: FakeEngine
  readonly names: NameSync
  readonly scope: Scope
  readonly clock: { ms: number }
  readonly docker: DockerMirror
  /** Starts a container. Its id and its endpoint id are derived from the number. */
  run(number: number, name: string, ...aliases: string[]): Promise<string>
  sync(): Promise<void>
}

async function start(t: ExecutionContext): Promise<Record<HostName, Host> & { store: Store }> {
  const shared = await contextOf(t)
  const { store } = shared
  await store.transact((draft) => {
    for (const host of hosts) {
      draft.put('host', { id: host, name: host })
      createNetwork(draft, {
        id: networks[host],
        options: readNetworkOptions({ 'org.midonet.bridge': 'shop' }),
        subnets: [{ subnet: '10.7.0.0/24', gateway: '10.7.0.1/24' }],
        subnets6: [],
        host: [],
        hostId: host,
        newId: () => 'shop',
      })
    }
  })
  const open = (host: HostName): Host => {
    const context = { ...shared, host }
    const engine = new FakeEngine()
    t.teardown(() => rmSync(engine.root, { recursive: true, force: true }))
    const clock = manualClock()
    const scope = scopeOf(t, { clock })
    engine.networks = [{ ...dockerNetwork(networks[host], '10.7.0.0/24'), name: 'shop' }]
    const docker = engine.mirror(scope, context)
    const names = new NameSync(scope, {
      state: context,
      liveness: new FakeLiveness(),
      linkEvents: { watch: () => () => {} },
      docker,
      containers: engine.records(scope, docker, context, engine.root),
      files: { root: engine.root, hold: () => false },
      sandboxes: {
        enter: (_, work) => work(),
        async nft(script) {
          engine.filters.push(script)
          return { code: 0, stderr: '' }
        },
      },
    })
    return {
      context,
      engine,
      scope,
      clock,
      docker,
      names,
      async run(number, name, ...aliases) {
        const [id, endpoint] = [dockerId(number), dockerId(number + 100)]
        await store.transact((draft) =>
          createEndpoint(draft, {
            id: endpoint,
            network: networks[host],
            host,
            address: `10.7.0.${number}/24`,
            address6: undefined,
            mac: undefined,
            securityGroups: [],
          }),
        )
        engine.add(id, name, networks[host], endpoint, aliases)
        return id
      },
      async sync() {
        await docker.listContainers()
        await names.loop.run()
      },
    }
  }
  return { store, h1: open('h1'), h2: open('h2') }
}

test('a description that is newer than the list is read again', async (t) => {
  const { h1, h2 } = await start(t)
  const id = await h1.run(10, 'here')
  await h2.run(20, 'web1')
  await h2.sync()
  // The container is disconnected when Docker describes it, and connected in both lists.
  await h1.docker.listContainers()
  const listed = h1.engine.containers.splice(0)
  h1.engine.containers.push(...listed.map((container) => ({ ...container, endpoints: [] })))
  await h1.names.loop.run()
  t.is(h1.engine.hosts(id), own)
  h1.engine.containers.splice(0, 1, ...listed)
  await h1.sync()
  t.regex(h1.engine.hosts(id), /web1/)
})

test('a remote container resolves until it is deleted from the store', async (t) => {
  const { store, h1, h2 } = await start(t)
  const id = await h1.run(10, 'here')
  await h2.run(20, 'web1', 'db')
  for (const host of [h1, h2, h1]) await host.sync()
  const text = `${own}10.7.0.20 web1 db ${dockerId(20).slice(0, 12)} # kept by midonet\n`
  t.is(h1.engine.hosts(id), text)
  // The remote engine lists nothing, as after a restart.
  h2.engine.containers.length = 0
  await h2.sync()
  await h1.sync()
  t.is(h1.engine.hosts(id), text)
  await store.transact((draft) => deleteEndpoint(draft, dockerId(120)))
  await h1.sync()
  t.is(h1.engine.hosts(id), own)
  t.deepEqual(
    store.list('dockerName').filter((dockerName) => dockerName.id === dockerId(120)),
    [],
  )
})

test('a container keeps its names if a listing omits its endpoint', async (t) => {
  const { h1, h2 } = await start(t)
  const id = await h1.run(10, 'here')
  await h2.run(20, 'web1')
  for (const host of [h2, h1]) await host.sync()
  const text = h1.engine.hosts(id)
  t.regex(text, /web1/)
  const [container] = h1.engine.containers
  if (container !== undefined) h1.engine.containers[0] = { ...container, endpoints: [] }
  await h1.sync()
  t.is(h1.engine.hosts(id), text)
})

test('no names are removed while the store is unreachable', async (t) => {
  const { store, h1, h2 } = await start(t)
  const id = await h1.run(10, 'here')
  await h2.run(20, 'web1')
  for (const host of [h2, h1]) await host.sync()
  Object.defineProperty(store, 'problem', {
    value: { code: 'store-unreachable', reason: 'timeout' },
    configurable: true,
  })
  await store.transact((draft) => deleteEndpoint(draft, dockerId(120)))
  await h1.sync()
  t.regex(h1.engine.hosts(id), /web1/)
  Object.defineProperty(store, 'problem', { value: undefined })
  await h1.sync()
  t.is(h1.engine.hosts(id), own)
})

test('a container has remote names before it starts, except those that its engine resolves', async (t) => {
  const { h1, h2 } = await start(t)
  await h2.run(20, 'web-2', 'web')
  await h2.run(21, 'db')
  for (const host of [h2, h1]) await host.sync()
  const network = h1.context.store.get('network', networks.h1)
  h1.engine.add(dockerId(10), 'web-1', networks.h1, '', ['web'])
  const stored = JSON.parse(readFileSync(h1.engine.file(dockerId(10), 'config.v2.json'), 'utf8'))
  if (network !== undefined)
    await h1.names.prepareNames(network, readContainer(dockerId(10), stored), dockerId(110))
  const text = h1.engine.hosts(dockerId(10))
  t.regex(text, /10\.7\.0\.21 db /)
  t.regex(text, /10\.7\.0\.20 web-2 [0-9a-f]{12} #/, 'the local engine resolves the name web')
})

test('names are restored while Docker rebuilds the file, but a removed one does not return later', async (t) => {
  const { store, h1, h2 } = await start(t)
  await h2.run(20, 'db')
  await h2.sync()
  const network = store.get('network', networks.h1)
  const prepare = async (number: number) => {
    const id = await h1.run(number, `web${number}`)
    const stored = JSON.parse(readFileSync(h1.engine.file(id, 'config.v2.json'), 'utf8'))
    if (network !== undefined)
      await h1.names.prepareNames(network, readContainer(id, stored), dockerId(number + 100))
    return id
  }
  const rebuild = async (id: string) => {
    writeFileSync(h1.engine.file(id, 'hosts'), own)
    await eventually(t, () => h1.engine.hosts(id), / db /)
  }
  await h1.sync()
  const [running, failed, starting] = [await prepare(10), await prepare(11), await prepare(12)]
  // Docker does not list a container before its start.
  h1.engine.containers.splice(1)
  await store.transact((draft) => {
    for (const number of [111, 120]) deleteEndpoint(draft, dockerId(number))
  })
  await h1.sync()
  writeFileSync(h1.engine.file(failed, 'hosts'), own)
  // The kernel reports the changes of all files in their order.
  await rebuild(starting)
  await rebuild(starting)
  t.deepEqual([h1.engine.hosts(running), h1.engine.hosts(failed)], [own, own])
})

test('invalid names are not published, and leftovers of an earlier version are removed', async (t) => {
  const { store, h2 } = await start(t)
  await h2.run(20, 'web1', 'a b', 'x\n10.0.0.1 evil', '#', 'fine_too')
  await store.transact((draft) =>
    draft.put('dockerName', { id: dockerId(9), host: 'h2', names: ['old'] }),
  )
  await h2.sync()
  t.deepEqual(store.get('dockerName', dockerId(120))?.names, [
    'web1',
    'fine_too',
    dockerId(20).slice(0, 12),
  ])
  t.is(store.get('dockerName', dockerId(9)), undefined)
})

test('inaccessible hosts files are reported as a problem', async (t) => {
  const { h1, h2 } = await start(t)
  await h1.run(10, 'here')
  await h2.run(20, 'web1')
  rmSync(join(h1.engine.root, 'var'), { recursive: true })
  await h1.sync()
  for (const host of [h2, h1]) await host.sync()
  t.deepEqual(await codesOf(h1.scope), ['hosts-file-write-failed'])
  t.deepEqual(await codesOf(h2.scope), [])
})

test('a DNS server stops when its endpoint is deleted, not when a listing omits the container', async (t) => {
  const { store, h1, h2 } = await start(t)
  await h1.run(10, 'here')
  await h2.run(20, 'db')
  const endpoint = store.get('endpoint', dockerId(110))
  await store.transact((draft) => endpoint && bindEndpoint(draft, endpoint, 'mn0', '/sandbox'))
  for (const host of [h2, h1]) await host.sync()
  const port = Number(/dport set (\d+)/.exec(h1.engine.filters.join())?.[1])
  const socket = `0B00007F:${port.toString(16).toUpperCase().padStart(4, '0')}`
  const listens = () => readFileSync('/proc/net/udp', 'utf8').includes(socket)
  t.true(listens())
  h1.engine.containers.length = 0
  await h1.sync()
  t.true(listens(), 'while the list lacks it')
  await store.transact((draft) => deleteEndpoint(draft, dockerId(110)))
  await h1.sync()
  t.false(listens())
})

test('a container that cannot be inspected keeps its names, is reported, and affects no other', async (t) => {
  const { store, h1, h2 } = await start(t)
  const broken = await h1.run(10, 'broken')
  const healthy = await h1.run(11, 'healthy')
  await h2.run(20, 'db')
  await h2.sync()
  // The previous agent has written this line.
  const inherited = `${own}10.7.0.20 db ${dockerId(20).slice(0, 12)} # kept by midonet\n`
  writeFileSync(h1.engine.file(broken, 'hosts'), inherited)
  h1.engine.failing.add(`describe ${broken}`)
  await h1.sync()
  t.is(store.get('dockerName', dockerId(111))?.names[0], 'healthy')
  t.deepEqual([h1.engine.hosts(broken), h1.engine.hosts(healthy)], [inherited, inherited])
  for (const _ of [1, 2]) {
    h1.clock.ms += 1_000
    await h1.scope.health.check()
  }
  t.like(await h1.scope.health.problems(), [
    { code: 'docker-inspection-failed', object: 'container broken' },
  ])
  h1.engine.failing.clear()
  await h1.scope.health.check()
  await h1.sync()
  t.is(store.get('dockerName', dockerId(110))?.names[0], 'broken')
  t.deepEqual(await codesOf(h1.scope), [])
})
