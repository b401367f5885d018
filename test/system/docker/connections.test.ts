/**
 * Connection tracking in the datapath, with a real Docker Engine. Two tenants use the same subnet, so the
 * uplink performs NAT. The client is in a security group.
 */

import test, { type ExecutionContext } from 'ava'
import { command, makeGroup, pairTo, start } from '../../bench/connection-pairs.ts'
import { isFullSize } from '../../effort.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const load = new URL('../../bench/connection-load.js', import.meta.url).pathname
const [port, vip] = ['7000', '203.0.113.7']
/** The shorter run still uses each of a client's 28 232 ports, and some twice. */
const inARow = isFullSize ? 200_000 : 30_000

let engine: Engine
let client: readonly string[]

test.before(async (t) => {
  engine = await Engine.start()
  for (const tenant of ['red', 'blue'])
    await engine.mustDocker(
      ...['network', 'create', '--driver', 'midonet', '--subnet', '10.1.0.0/24'],
      ...['--ipam-driver', 'midonet', '--ipam-opt', `org.midonet.space=${tenant}`],
      ...['-o', `org.midonet.router=${tenant}`, tenant],
    )
  const pid = await start(engine, 'client', await makeGroup(engine, 'red'))
  client = ['-t', String(pid), '-n', '--', process.execPath]
  const members = [await pairTo(engine, pid, 'one', 'red'), await pairTo(engine, pid, 'two', 'red')]
  await command(engine, [
    'load-balancer create name front router red',
    'load-balancer front create pool name all',
    ...members.map(
      ({ address }) =>
        `load-balancer front pool all create member address ${address} protocol-port 0`,
    ),
    `load-balancer front pool all create vip address ${vip} protocol-port ${port}`,
  ])
  engine.spawn('ip', 'netns', 'exec', 'outside', process.execPath, load, 'answer', port)
  for (const address of [outsideAddress, vip])
    await eventually(t, () => opens(address, 300), true, 60_000)
})

test.after.always('close the machine', async () => {
  await engine?.close()
})

test.afterEach.always('show the log of the agent', (t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

/** Returns true if `count` consecutive connections to one port all succeed. */
async function opens(address: string, count: number): Promise<boolean> {
  return (
    (await engine.run('nsenter', ...client, load, 'open', address, port, `${count}`)).code === 0
  )
}

async function upcalls(): Promise<number> {
  return Number(/upcalls:(\d+)/.exec(await engine.dpctl('show'))?.[1])
}

const listed = () => engine.dpctl('dump-conntrack')

/** A connection from a container to an echo server outside. */
async function connectOut(t: ExecutionContext, container: string, serverPort: number) {
  const inside = new Sockets(await engine.namespaceOf(container))
  const outside = new Sockets(await engine.namespaceOf('outside'))
  t.teardown(() => {
    for (const sockets of [inside, outside]) sockets.close()
  })
  await outside.serve(serverPort)
  return inside.connect(outsideAddress, serverPort)
}

test.serial(
  `${inARow} consecutive connections to one server succeed without upcalls`,
  async (t) => {
    t.timeout(900_000)
    const before = await upcalls()
    for (let left = inARow; left > 0; left -= 10_000) t.true(await opens(outsideAddress, 10_000))
    t.true(await opens(vip, 5_000))
    const seen = (await upcalls()) - before
    t.true(seen <= (20 * inARow) / 10_000, `${seen} upcalls`)
  },
)

test.serial(
  'a connection survives the death of the agent, and new connections need no agent',
  async (t) => {
    const talk = await connectOut(t, 'client', 7100)
    t.true(await talk.echoes())
    await eventually(
      t,
      listed,
      /dport=7100\),reply=\(.*dst=169\.254\..*established.*kept=datapath.*from=client$/m,
    )
    for (const address of [outsideAddress, vip]) t.true(await opens(address, 300))
    await engine.stopAgent('KILL')
    t.true(await talk.echoes())
    for (const address of [outsideAddress, vip]) t.true(await opens(address, 300), address)
    await engine.startAgent()
    t.true(await talk.echoes())
    t.regex((await engine.midonet('status', '--verbose')).stdout, /^client +\d+ +65536 +0$/m)
  },
)

test.serial('removing a container removes its tracked connections', async (t) => {
  await engine.sleeper('leaver', 'red')
  t.true(await (await connectOut(t, 'leaver', 7101)).echoes())
  await eventually(t, listed, /dport=7101/)
  await engine.mustDocker('rm', '-f', 'leaver')
  await eventually(t, listed, (text) => !text.includes('dport=7101'))
})
