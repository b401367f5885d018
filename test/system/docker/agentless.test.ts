/**
 * Containers that have never sent a packet, after the agent is killed. Networks 1 to 3 share a router, and network 4
 * has its own. A third of the containers are in the group `web`, and a third in the group `db`. The first two are
 * behind a load balancer.
 */
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { isFullSize } from '../../effort.ts'
import { Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { askDatagram, assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { waitFor } from '../../wait.ts'

const sizes = isFullSize
  ? { containers: 50, silenceMs: 600_000 }
  : { containers: 10, silenceMs: 3_000 }
const [web, db, published] = [80, 5432, 18_000]
const [hostAddress6, outsideAddress6] = ['2001:db8::1', '2001:db8::2']
/** An address of the outside that is on no link of the host. */
const farAddress = '93.184.0.9'
const vip = '10.9.0.1'

interface Container {
  readonly name: string
  readonly number: number
  readonly network: number
  readonly group: 'web' | 'db' | undefined
  readonly address: string
  readonly sockets: Sockets
}

let engine: Engine
let outside: Sockets
let host: Sockets
const containers: Container[] = []
let idle: readonly Talk[] = []
let inspected = ''
let internal: { readonly sockets: Sockets; readonly address: string; readonly inspected: string }

async function start(number: number): Promise<Container> {
  const [name, network] = [`c${number}`, 1 + (number % 4)]
  const group = ([undefined, 'web', 'db'] as const)[number % 3]
  const option = group === undefined ? '' : `,driver-opt=org.midonet.security-groups=${group}`
  await engine.sleeper(name, `name=n${network}${option}`, '-p', `${published + number}:${web}`)
  const sockets = new Sockets(await engine.namespaceOf(name))
  for (const port of [web, db]) await sockets.serve(port)
  return {
    name,
    number,
    network,
    group,
    address: await engine.address(name, `n${network}`),
    sockets,
  }
}

function accept(chain: string, port: number, more = {}) {
  const condition = { protocol: { is: 6 }, dstPorts: { is: { first: port, last: port } }, ...more }
  return { id: chain, chain, position: 1, condition, action: { kind: 'accept' } }
}

test.before(async (t) => {
  t.timeout(sizes.silenceMs + 600_000)
  engine = await Engine.start([], timers(isFullSize ? {} : { flowIdle: 500, macIdle: 500 }))
  await engine.run(
    ...['sh', '-ec'],
    `ip address add ${hostAddress6}/64 dev eth0 nodad; ip -n outside address add ${farAddress}/32 dev lo
    ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad`,
  )
  for (const n of [1, 2, 3, 4])
    await engine.mustDocker(
      ...['network', 'create', '-d', 'midonet', '--subnet', `10.${n}.0.0/24`, '--ipv6'],
      ...[
        '--subnet',
        `fd00:${n}::/64`,
        ...(n < 4 ? ['-o', 'org.midonet.router=shared'] : []),
        `n${n}`,
      ],
    )
  await engine.put(
    ['addressGroup', { id: 'web', name: 'web', addresses: [] } as never],
    ...['web', 'db'].map((id) => ['chain', { id, name: id }] as const),
    ['rule', accept('web', web)],
    ['rule', accept('db', db, { srcGroup: { is: 'web' } })],
  )
  for (let number = 0; number < sizes.containers; number++) containers.push(await start(number))
  outside = new Sockets(await engine.namespaceOf('outside'))
  host = new Sockets(`/proc/${engine.pid}/ns/net`)
  await outside.serve(web)
  await outside.serveDatagrams(53)
  await host.serve(8000)
  const [plain, member, database] = containers as [Container, Container, Container]
  const networks = await engine.objects('network')
  const router = networks.find((network) => JSON.stringify(network).includes('10.1.0.0/24'))?.router
  const balanced = { loadBalancer: 'balancer', pool: 'pool', persistence: 'none', adminUp: true }
  await engine.put(
    ['loadBalancer', { id: 'balancer', router, adminUp: true } as never],
    ['balancerPool', { id: 'pool', loadBalancer: 'balancer', adminUp: true } as never],
    ...[plain, member].map(
      ({ name: id, address }) =>
        ['poolMember', { id, pool: 'pool', address, port: web, weight: 1, adminUp: true }] as const,
    ),
    ['vip', { id: 'vip', ...balanced, address: vip, protocol: 'tcp', port: web } as never],
  )
  idle = [
    await plain.sockets.connect(vip, web),
    await database.sockets.connect(vip, web),
    await plain.sockets.connect(member.address, web),
    await member.sockets.connect(database.address, db),
    await database.sockets.connect(outsideAddress, web),
    await outside.connect(hostAddress, published + member.number),
  ]
  inspected = (await engine.midonet('inspect', plain.name)).stdout
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--internal', 'closed')
  await engine.sleeper('inside', 'name=closed,driver-opt=org.midonet.ingress=any:80-200')
  internal = {
    sockets: new Sockets(await engine.namespaceOf('inside')),
    address: await engine.address('inside', 'closed'),
    inspected: (await engine.midonet('inspect', 'inside')).stdout,
  }
  await internal.sockets.serve(web)
  idle = [...idle, await host.connect(internal.address, web)]
  // The start of a container changes the flows of the idle connections.
  await engine.sleeper('late', 'name=n1,driver-opt=org.midonet.security-groups=web')
  await sleep(sizes.silenceMs)
  await engine.stopAgent('KILL')
})

test.after.always(async () => {
  for (const sockets of [
    outside,
    host,
    internal?.sockets,
    ...containers.map((container) => container.sockets),
  ])
    sockets?.close()
  await engine?.close()
})

function allows(client: Container, server: Container, port: number): boolean {
  if ((client.network === 4) !== (server.network === 4)) return false
  if (server.group === undefined) return true
  return server.group === 'web' ? port === web : port === db && client.group === 'web'
}

async function connects(
  from: Sockets,
  address: string,
  port: number,
  isExpected: boolean,
): Promise<boolean> {
  const talk = await from
    .connect(address, port, 0, isExpected ? 10_000 : 1_500)
    .catch(() => undefined)
  talk?.socket.destroy()
  return talk !== undefined
}

test.serial('idle connections continue', (t) => assertEchoes(t, idle))

/** Tries both ports between all containers, and returns the results that contradict the rules. */
async function wrongPairs(): Promise<readonly string[]> {
  const wrong: string[] = []
  // Opening a socket blocks this process, which also serves the earlier ones before their timeouts.
  const clientsAtOnce = Math.ceil(100 / containers.length)
  for (let at = 0; at < containers.length; at += clientsAtOnce) {
    const attempts = containers
      .slice(at, at + clientsAtOnce)
      .flatMap((client) =>
        containers.flatMap((server) =>
          server === client ? [] : [web, db].map((port) => ({ client, server, port })),
        ),
      )
    await Promise.all(
      attempts.map(async ({ client, server, port }) => {
        const isAllowed = allows(client, server, port)
        if ((await connects(client.sockets, server.address, port, isAllowed)) !== isAllowed)
          wrong.push(
            `${client.name} to ${server.name}:${port} is ${isAllowed ? 'denied' : 'allowed'}`,
          )
      }),
    )
  }
  return wrong
}

test.serial('every allowed pair connects, and every denied pair stays denied', async (t) => {
  t.deepEqual(await wrongPairs(), [])
})

test.serial('every container reaches the outside and its host', async (t) => {
  for (const { name, network, sockets } of containers) {
    t.true(await connects(sockets, farAddress, web, true), name)
    t.true(await connects(sockets, `10.${network}.0.1`, 8000, true), name)
    t.is((await askDatagram(await sockets.datagrams(), outsideAddress, 53)).port, 53, name)
    const large = Buffer.alloc(4_000, name)
    t.deepEqual(
      (await askDatagram(await sockets.datagrams(), outsideAddress, 53, large)).bytes,
      large,
    )
    t.is((await engine.exec(name, 'ping', '-c', '1', '-s', '4000', outsideAddress6)).code, 0, name)
    for (const address of [farAddress, outsideAddress6])
      t.true(await engine.reaches(name, address), name)
  }
})

test.serial('published ports work from the outside and from the host', async (t) => {
  await Promise.all(
    containers.map(async ({ name, number, group, address }) => {
      const isOpen = group !== 'db'
      const results = await Promise.all([
        connects(outside, hostAddress, published + number, isOpen),
        connects(host, '127.0.0.1', published + number, isOpen),
        connects(host, address, web, isOpen),
      ])
      t.deepEqual(results, [isOpen, isOpen, isOpen], name)
    }),
  )
})

test.serial('containers reach each other over IPv6', async (t) => {
  for (const server of containers.filter(({ group }) => group === undefined).slice(0, 4)) {
    const address = await engine.address6(server.name, `n${server.network}`)
    for (const client of containers.filter(
      (container) => container !== server && allows(container, server, 0),
    ))
      t.true(await engine.reaches(client.name, address), `${client.name} to ${server.name}`)
  }
})

test.serial('inspect has named the traffic that needs the agent', (t) => {
  t.notRegex(inspected, /load balancers/)
})

test.serial(
  'inspect has said that the host needs the agent to reach an internal network',
  async (t) => {
    t.false(await connects(host, internal.address, web, false))
    t.regex(internal.inspected, /Needs the agent +for new connections from the host, because/)
  },
)

test.serial("the host's packet mark does not enter a container", async (t) => {
  const [{ name, number }] = containers as [Container]
  const inside = ['nsenter', '-t', await engine.pidOf(name), '-n', 'nft'] as const
  const table = (hook: string, rule: string) =>
    `add table ip marks; add chain ip marks c { type filter hook ${hook} priority 0; }; add rule ip marks c ${rule}`
  t.is((await engine.run('nft', table('forward', 'meta mark set 0x40000'))).code, 0)
  t.is((await engine.run(...inside, table('input', 'meta mark != 0 drop'))).code, 0)
  t.true(await connects(outside, hostAddress, published + number, true))
})

// A stopping agent does not have the time for the pairs of the full size.
if (!isFullSize)
  test.serial(
    'an agent that is stopped right after a change replaces the flows first',
    async (t) => {
      await engine.startAgent()
      t.deepEqual(await wrongPairs(), [])
      // A new agent prepares all flows again, which must not count against the time of its stop.
      await waitFor(
        'the prepared flows',
        async () => (await engine.status()).forwarding?.forwarder?.isPreparing,
        false,
      )
      const accepted = once(await outside.serve(8001), 'connection')
      const talk = await (containers[2] as Container).sockets.connect(outsideAddress, 8001)
      await engine.put(['rule', { ...accept('db', 7000), id: 'later', position: 2 }])
      await engine.stopAgent('TERM')
      t.deepEqual(await wrongPairs(), [], engine.log('node'))
      // The server sends first, so no packet of the client has renewed the connection.
      const [server] = await accepted
      server.write('news')
      const [news] = await once(talk.socket, 'data', { signal: AbortSignal.timeout(10_000) })
      t.is(String(news), 'news')
    },
  )
