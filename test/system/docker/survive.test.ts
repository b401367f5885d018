/**
 * Crashes and restarts of the agent, Docker and containers: traffic must continue or recover, and nothing may
 * leak.
 */
import { closeSync, openSync } from 'node:fs'
import type { Socket } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import { isHoldChain } from '../../../topology/generated.ts'
import { isFullSize } from '../../effort.ts'
import { Engine, image, type Leftovers, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const sizes = isFullSize
  ? { deaths: 10, crowd: 100, callers: 40 }
  : { deaths: 3, crowd: 12, callers: 6 }
const periods = isFullSize ? {} : { reconcile: 5_000, grace: 5_000, confirm: 1_000 }

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], timers(periods))
  await network('red', '10.1.0.0/24')
  await network('blue', '10.2.0.0/24')
  const options = ['--restart', 'always', '--stop-timeout', '0']
  await engine.sleeper('red1', 'red', ...options)
  await engine.sleeper('red2', 'red', ...options)
  await engine.sleeper('blue1', 'blue', ...options)
})

test.after.always('close the machine', async () => {
  await engine?.close()
})

test.afterEach.always('show the log of the agent', (t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

function network(name: string, subnet: string): Promise<string> {
  const create = ['network', 'create', '--driver', 'midonet', '--subnet', subnet]
  return engine.mustDocker(...create, '-o', 'org.midonet.router=shared', name)
}

async function socketsOf(t: ExecutionContext, name: string): Promise<Sockets> {
  const sockets = new Sockets(await engine.namespaceOf(name))
  t.teardown(() => sockets.close())
  return sockets
}

async function restartAgent(signal: 'TERM' | 'KILL'): Promise<void> {
  await engine.stopAgent(signal)
  await engine.startAgent()
}

let nextPort = 7000

/**
 * Sends a numbered datagram every 2 ms to an echo server. Both ends are in this process, so a busy
 * machine pauses the sender together with the receiver, and no socket buffer overflows.
 */
async function startStream(t: ExecutionContext, from: string, to: string, address: string) {
  const port = nextPort++
  const server = await (await socketsOf(t, to)).datagrams(port)
  const client = await (await socketsOf(t, from)).datagrams()
  const unanswered = new Set<number>()
  let sent = 0
  server.on('message', (message, sender) => server.send(message, sender.port, sender.address))
  client.on('message', (message) => unanswered.delete(Number(message)))
  const send = () => {
    unanswered.add(sent)
    client.send(String(sent++), port, address)
  }
  const allAnswered = () =>
    eventually(t, () => ({ from, to, lost: [...unanswered] }), { from, to, lost: [] })
  // The first datagram sets up the flows, and counts like every other.
  send()
  await allAnswered()
  const timer = setInterval(send, 2)
  t.teardown(() => clearInterval(timer))
  return {
    /** Waits until so many more datagrams have been sent. */
    async flow(count: number): Promise<void> {
      const target = sent + count
      await waitFor(
        `${target} datagrams`,
        () => sent,
        (now) => now >= target,
        120_000,
      )
    },
    /** Stops sending, and asserts that every datagram was answered. */
    async end(): Promise<void> {
      clearInterval(timer)
      await allAnswered()
    },
  }
}

/** Asserts that nothing has leaked once the reconciler's grace period has passed. */
async function nothingLeft(t: ExecutionContext, before: Leftovers): Promise<void> {
  await eventually(t, () => engine.leftovers(), before, 120_000)
}

/**
 * Removes a network whose containers are gone. Docker's endpoint counter can stay too high after many
 * concurrent operations, also with its own bridge driver, until Docker restarts. In that case the driver must
 * have no endpoint left, and a restart must fix it.
 */
async function removeNetwork(t: ExecutionContext, name: string): Promise<void> {
  const { code, stderr } = await engine.docker('network', 'rm', name)
  if (code === 0) return
  t.regex(stderr, /has active endpoints/)
  const format = '{{len .Containers}}'
  t.is(await engine.mustDocker('network', 'inspect', '-f', format, name), '0')
  const id = await engine.mustDocker('network', 'inspect', '-f', '{{.Id}}', name)
  const endpoints = await engine.objects('endpoint')
  t.deepEqual(
    endpoints.filter(({ network }) => network === id),
    [],
  )
  t.log(`Docker counts endpoints of ${name} that are not there; it is restarted`)
  await engine.stopDocker()
  await engine.startDocker()
  await allRun(t)
  await engine.mustDocker('network', 'rm', name)
}

/** Docker answers before it has started all containers again. */
async function allRun(t: ExecutionContext): Promise<void> {
  const stateOf = async (name: string) => {
    type Inspected = { State: { Status: string; Error: string } }
    const { State } = await engine.askDocker<Inspected>(`/containers/${name}/json`)
    return `${State.Status} ${State.Error}`.trim()
  }
  const states = () => Promise.all(['red1', 'red2', 'blue1'].map(stateOf))
  await eventually(t, states, ['running', 'running', 'running'], 60_000)
  // An endpoint whose container was not identified is closed until Docker has listed it.
  const holds = async () =>
    (await engine.objects('chain')).filter(({ id }) => isHoldChain(String(id)))
  await eventually(t, holds, [])
}

async function allReach(t: ExecutionContext): Promise<void> {
  await allRun(t)
  const [red2, blue1] = [await engine.address('red2', 'red'), await engine.address('blue1', 'blue')]
  for (const address of [red2, blue1, outsideAddress])
    t.true(await engine.reaches('red1', address), address)
}

test.serial(
  'established traffic loses nothing when the agent is killed and comes back',
  async (t) => {
    const [red2, blue1] = [
      await engine.address('red2', 'red'),
      await engine.address('blue1', 'blue'),
    ]
    const streams = [
      await startStream(t, 'red1', 'red2', red2),
      await startStream(t, 'red1', 'blue1', blue1),
      await startStream(t, 'red2', 'outside', outsideAddress),
    ]
    await (await socketsOf(t, 'blue1')).serve(5300)
    const talk = await (await socketsOf(t, 'red2')).connect(blue1, 5300)
    const flow = async (count: number) => {
      await Promise.all(streams.map((stream) => stream.flow(count)))
      t.true(await talk.echoes(Buffer.alloc(1_000_000, 'bulk')))
    }
    await flow(250)
    await engine.stopAgent('KILL')
    try {
      await flow(2_000)
    } finally {
      await engine.startAgent()
    }
    await flow(1_000)
    for (const stream of streams) await stream.end()
  },
)

test.serial(
  `${sizes.deaths} consecutive agent crashes change nothing, and new containers reach the old ones`,
  async (t) => {
    const before = await engine.leftovers()
    const stream = await startStream(t, 'red1', 'red2', await engine.address('red2', 'red'))
    for (let death = 0; death < sizes.deaths; death++) await restartAgent('KILL')
    await stream.flow(250)
    await stream.end()
    await allReach(t)
    await engine.sleeper('red3', 'red')
    const red3 = await engine.address('red3', 'red')
    t.true(await engine.reaches('red1', red3))
    t.true(await engine.reaches('blue1', red3))
    t.true(await engine.reaches('red3', outsideAddress))
    await engine.mustDocker('rm', '-f', 'red3')
    await nothingLeft(t, before)
  },
)

test.serial('a long-idle egress connection survives agent restarts', async (t) => {
  // The group admits nothing, so the server's packets pass only while the connection is tracked.
  await engine.put(['chain', { id: 'closed', name: 'closed' }])
  await engine.sleeper(
    'silent',
    'name=red,driver-opt=org.midonet.security-groups=closed',
    '--ip',
    '10.1.0.50',
  )
  t.teardown(() => engine.mustDocker('rm', '-f', 'silent'))
  const server = await (await socketsOf(t, 'outside')).serve(7300)
  const accepted = new Promise<Socket>((resolve) => server.once('connection', resolve))
  const { socket } = await (await socketsOf(t, 'silent')).connect(outsideAddress, 7300)
  let received = ''
  socket.on('data', (text) => {
    received += text
  })
  // Without its flows, only the tracked connection can admit the server's packets.
  const flows = (await engine.dpctl('dump-flows'))
    .split('\n')
    .filter((line) => /ipv4\([^)]*10\.1\.0\.50,/.test(line))
  t.notDeepEqual(flows, [])
  for (const line of flows)
    await engine.post('/dpctl', { command: 'del-flow', words: [line.split(', packets:')[0]] })
  for (const signal of ['KILL', 'TERM'] as const) {
    await restartAgent(signal)
    ;(await accepted).write(signal)
    await eventually(t, () => received, new RegExp(`${signal}$`))
  }
})

test.serial('neighbor probes are answered while no agent is running', async (t) => {
  await engine.sleeper('asker', 'red')
  // Both addresses are first resolved by broadcast, as a container's first traffic would do.
  const neighbours = ['10.1.0.1', await engine.address('red2', 'red')]
  for (const address of neighbours) t.true(await engine.reaches('asker', address))
  const enter = ['-t', await engine.pidOf('asker'), '-n', '--']
  const neighbour = async (...words: string[]) =>
    (await engine.run('nsenter', ...enter, 'ip', 'neighbour', ...words)).stdout
  await engine.stopAgent('KILL')
  try {
    for (const address of neighbours) {
      const mac = /lladdr (\S+)/.exec(await neighbour('show', address))?.[1]
      t.truthy(mac, address)
      await neighbour('change', address, 'lladdr', String(mac), 'dev', 'eth0', 'nud', 'stale')
      await neighbour('change', address, 'lladdr', String(mac), 'dev', 'eth0', 'nud', 'probe')
      await eventually(t, () => neighbour('show', address), /REACHABLE/)
    }
  } finally {
    await engine.startAgent()
  }
  await engine.mustDocker('rm', '-f', 'asker')
})

test.serial('a container whose process is killed leaves nothing behind', async (t) => {
  const before = await engine.leftovers()
  await engine.sleeper('victim', 'red', '-p', '8090:80')
  const pid = await engine.pidOf('victim')
  await engine.run('kill', '-9', pid)
  await nothingLeft(t, before)
  await engine.mustDocker('rm', '-f', 'victim')
})

test.serial('Docker restarted: containers come back and nothing is left over', async (t) => {
  const before = await engine.leftovers()
  await engine.stopDocker()
  await engine.startDocker()
  await allReach(t)
  await nothingLeft(t, before)
})

test.serial('Docker killed: containers come back and nothing is left over', async (t) => {
  const before = await engine.leftovers()
  await engine.stopDocker('KILL')
  await engine.startDocker()
  await allReach(t)
  await nothingLeft(t, before)
})

test.serial('Docker and the agent killed together', async (t) => {
  const before = await engine.leftovers()
  await Promise.all([engine.stopDocker('KILL'), engine.stopAgent('KILL')])
  await Promise.all([engine.startAgent(), engine.startDocker()])
  await allReach(t)
  await nothingLeft(t, before)
})

// Docker spends about a minute retrying its calls.
test.serial('a container removed while the agent is down leaks nothing', async (t) => {
  const before = await engine.leftovers()
  await engine.sleeper('gone', 'red')
  await engine.stopAgent()
  // Docker retries for a while, then removes the container without the driver.
  await engine.mustDocker('rm', '-f', 'gone')
  await engine.startAgent()
  await nothingLeft(t, before)
  await engine.sleeper('new', 'red')
  t.true(await engine.reaches('new', await engine.address('red1', 'red')))
  await engine.mustDocker('rm', '-f', 'new')
})

test.serial(
  `${sizes.crowd} concurrently started containers are each reachable at a unique address`,
  async (t) => {
    const before = await engine.leftovers()
    await network('crowd', '10.9.0.0/24')
    const names = Array.from({ length: sizes.crowd }, (_, at) => `crowd${at}`)
    const run = ['run', '-d', '--network', 'crowd']
    await engine.mustDockerConcurrently(
      names.map((name) => [...run, '--name', name, image, 'sleep', '1000000']),
    )
    const format = '{{.NetworkSettings.Networks.crowd.IPAddress}}'
    const addresses = (await engine.mustDocker('inspect', '-f', format, ...names)).split('\n')
    t.is(new Set(addresses).size, names.length)
    const script = `for a in ${addresses.join(' ')}; do ping -q -c 1 -W 10 $a >/dev/null || echo $a; done`
    for (const name of ['crowd0', `crowd${sizes.crowd / 2}`, `crowd${sizes.crowd - 1}`, 'red1'])
      t.is(await engine.mustDocker('exec', name, 'sh', '-c', script), '', name)
    await engine.mustDocker('rm', '-f', ...names)
    await removeNetwork(t, 'crowd')
    await nothingLeft(t, before)
  },
)

test.serial(`the IPAM driver gives ${sizes.callers} callers different addresses`, async (t) => {
  const before = await engine.leftovers()
  const ipam = ['--driver', 'midonet', '--ipam-driver', 'midonet', '--subnet', '10.10.0.0/24']
  await engine.mustDocker('network', 'create', ...ipam, 'drawn')
  const names = Array.from({ length: sizes.callers }, (_, at) => `drawn${at}`)
  await engine.mustDockerConcurrently(
    names.map((name) => ['create', '--network', 'drawn', '--name', name, image, 'sleep', '9999']),
  )
  await engine.mustDockerConcurrently(names.map((name) => ['start', name]))
  const format = '{{.NetworkSettings.Networks.drawn.IPAddress}}'
  const addresses = (await engine.mustDocker('inspect', '-f', format, ...names)).split('\n')
  t.is(new Set(addresses).size, names.length)
  await engine.mustDocker('rm', '-f', ...names)
  await removeNetwork(t, 'drawn')
  await nothingLeft(t, before)
})

// Last, because Docker keeps running with live-restore.
test.serial('with live-restore, traffic continues while Docker restarts', async (t) => {
  const before = await engine.leftovers()
  await engine.stopDocker()
  await engine.startDocker(['--live-restore'])
  await allReach(t)
  await nothingLeft(t, before)
  const stream = await startStream(t, 'red1', 'red2', await engine.address('red2', 'red'))
  await engine.stopDocker()
  await engine.startDocker(['--live-restore'])
  await stream.flow(250)
  await stream.end()
  await engine.mustDocker('exec', 'red1', 'true')
  await allReach(t)
  await nothingLeft(t, before)
  await engine.mustDocker('restart', '-t', '0', 'red2')
  await allReach(t)
})

test.serial(
  'a container that Docker kills at its start gets its published port again',
  async (t) => {
    await engine.stopDocker()
    await engine.startDocker(['--live-restore'])
    await network('green', '10.3.0.0/24')
    // Its address is the one that the server gets next, so the server's old endpoint is not replaced.
    await engine.sleeper('first', 'green')
    await engine.sleeper(
      'server',
      'green',
      '--restart',
      'always',
      '--stop-timeout',
      '0',
      '-p',
      '8080:80',
    )
    // An open connection keeps the namespace of a killed container in the same way.
    const namespace = openSync(await engine.namespaceOf('server'), 'r')
    t.teardown(() => closeSync(namespace))
    const onGreen = async () =>
      (await engine.objects('endpoint')).filter(({ address }) =>
        String(address).startsWith('10.3.'),
      )
    await engine.mustDocker('rm', '-f', 'first')
    await engine.stopDocker()
    await engine.startDocker()
    t.is(await engine.mustDocker('inspect', '-f', '{{.State.Running}}', 'server'), 'true')
    await eventually(t, async () => (await onGreen()).length, 1, 60_000)
    t.like(await onGreen(), [{ address: '10.3.0.2/24', publications: [{ hostPort: 8080 }] }])
    t.deepEqual((await engine.status()).problems, [])
  },
)
