/** Runs in a guest (test/vm): a security group on the kernel module, which tracks its connections. */
import { once } from 'node:events'
import test, { type ExecutionContext } from 'ava'
import { furnishWorld, type WorldRule, type WorldSpec } from '../lab/stage/stage-world.ts'
import { ask, ping, serve } from '../lab/stage/station.ts'
import { guest, Stage } from '../lab/stage.ts'
import { eventually } from '../wait.ts'

const load = new URL('../bench/connection-load.js', import.meta.url).pathname
const [atA, atB] = ['10.1.0.2', '10.1.0.3']
const accept = { kind: 'accept' } as const
const opens = (protocol: number, first: number, last = first): WorldRule => ({
  condition: { protocol: { is: protocol }, dstPorts: { is: { first, last } } },
  action: accept,
})

const world: WorldSpec = {
  bridges: { red: {} },
  stations: {
    a: { bridge: 'red', address: `${atA}/24`, address6: 'fd00::2/64' },
    b: {
      ...{ bridge: 'red', address: `${atB}/24`, address6: 'fd00::3/64' },
      ...{ inbound: 'from-b', outbound: 'to-b' },
    },
  },
  chains: {
    'from-b': [{ condition: { flow: { is: 'forward' } }, action: accept }],
    'to-b': [
      { condition: { flow: { is: 'return' } }, action: accept },
      opens(6, 7000, 7015),
      opens(17, 80),
      { condition: { protocol: { is: 58 } }, action: accept },
      { condition: { ethType: { is: 0x0806 } }, action: accept },
      { action: { kind: 'drop' } },
    ],
  },
}

const stage = new Stage(guest, 'ovs')

/** New connections for some seconds, one after the other; how many there were at least. */
async function connect(from: string, to: string, seconds: number): Promise<number> {
  const command = `timeout 60 ${process.execPath} ${load} ask ${to} 7000 ${seconds}`
  return Number(await stage.in(from, command)) * seconds
}

async function upcalls(): Promise<number> {
  return Number(/upcalls:(\d+)/.exec(await stage.cli('dpctl', 'show'))?.[1])
}

/** An established connection from b on which a sends a line per second. Reports the number received. */
async function listen(port: number): Promise<() => number> {
  const lines = 'for n in $(seq 900); do echo $n; sleep 1; done'
  stage.spawn(
    'ip',
    'netns',
    'exec',
    'a',
    'busybox',
    'nc',
    '-l',
    '-p',
    `${port}`,
    '-e',
    'sh',
    '-c',
    lines,
  )
  const reads = `for try in $(seq 30); do cat </dev/tcp/${atA}/${port} && exit; sleep 1; done`
  const { stdout } = stage.spawn('ip', 'netns', 'exec', 'b', 'bash', '-c', reads)
  let text = ''
  stdout?.on('data', (chunk) => {
    text += chunk
  })
  if (stdout !== null) await once(stdout, 'data', { signal: AbortSignal.timeout(60_000) })
  return () => text.split('\n').length
}

/** Waits for lines that were sent after this call; one may have been under way. */
async function continues(t: ExecutionContext, received: () => number, count = 2): Promise<void> {
  const before = received()
  await eventually(t, received, (lines) => lines >= before + count)
}

test.before(async (t) => {
  await furnishWorld(stage, world)
  for (const station of ['a', 'b']) {
    stage.spawn('ip', 'netns', 'exec', station, process.execPath, load, 'answer', '7000')
    await serve(stage, station, 80)
    // The module cannot reply to ARP, so neighbor entries must not expire while no agent runs.
    await stage.in(station, 'sysctl -w net.ipv4.neigh.eth0.base_reachable_time_ms=2000000')
  }
  await serve(stage, 'b', 81)
  t.regex(await ping(stage, 'b', atA), /3 packets received/)
})

test.after.always(() => stage.close())

test.serial('fragments of requests and replies pass, and denied fragments do not', async (t) => {
  const long = { over: 'udp', bytes: 4000 } as const
  t.is(await ask(stage, 'a', { ...long, to: `${atB}:80` }), `from ${atA} got 4000\n`)
  t.is(await ask(stage, 'a', { ...long, to: `${atB}:81`, isBlocked: true }), 'silence\n')
  for (const to of [atA, 'fd00::2']) t.regex(await ping(stage, 'b', to, 4000), /3 packets received/)
  t.regex(await stage.in('a', `busybox ping -c 1 -w 3 -s 4000 ${atB}`), / 0 packets received/)
})

test.serial('new connections need no upcall and work while no agent runs', async (t) => {
  const received = await listen(99)
  /** Connects in both directions until each has made 100 connections, however long that takes. */
  const both = async () => {
    let made = 0
    const round = async () => {
      made += Math.min(await connect('a', atB, 3), await connect('b', atA, 3))
      return made
    }
    return await eventually(t, round, (count) => count > 100)
  }
  await both()
  const before = await upcalls()
  const made = await both()
  const cost = (await upcalls()) - before
  t.log(`${cost} upcalls for twice ${Math.round(made)} connections`)
  t.true(cost <= 20, `${cost} upcalls for twice ${made} connections`)
  t.regex(await stage.cli('dpctl', 'dump-conntrack'), /dport=99\).*state=established.*port=b/)
  await both()
  await stage.stopAgent('KILL')
  await both()
  await stage.startAgent()
  await continues(t, received)
  t.is(await ask(stage, 'a', { over: 'tcp', to: `${atB}:81`, isBlocked: true }), 'silence\n')
})

test.serial('rule changes apply to established connections', async (t) => {
  const [first, second] = [await listen(97), await listen(98)]
  const rule = { id: 'from-b-0', chain: 'from-b', position: 0 }
  const forward = { flow: { is: 'forward' } }
  t.teardown(() => stage.put('rule', { ...rule, condition: forward, action: accept }))
  const condition = { ...opens(6, 98).condition, ...forward }
  await stage.put('rule', { ...rule, condition, action: { kind: 'drop' } })
  // The connection that stays allowed is the clock for the one that must fall silent.
  await continues(t, first, 3)
  const lines = second()
  await continues(t, first, 4)
  t.is(second(), lines)
})
