/**
 * Power losses: every process is killed and all kernel state is lost. The agent and Docker then start in either order
 * on a busy machine.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { isFullSize, scaled } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import {
  cli,
  engine,
  network,
  shell,
  startScript,
  tryFrom,
  webServer,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const bootMs = 120_000
const byOption = 'driver-opt=org.midonet.security-groups=web'
const byLabel = '--label=org.midonet.security-groups=web'

/** Container N serves its name on the ports 80 and 81, published as 800N and 810N. The group `web` denies port 81. */
const containers = [
  { name: 'open', options: ['--network=stock'] },
  { name: 'stock-app', options: ['--network=stock', byLabel] },
  { name: 'stock-db', options: [`--network=name=stock,ip=10.1.0.4,${byOption}`] },
  { name: 'own-app', options: [`--network=name=own,${byOption}`] },
  { name: 'own-db', options: ['--network=own', '--ip=10.2.0.4', '--ip6=fd00:2::4', byLabel] },
] as const

/** The responses that the prober must get, and the only ones that it may get. */
const allowed = [...containers.map(({ name }, n) => `${8000 + n} ${name}`), '8100 open'].sort()

/** Prints each new response. A denied port is tried every 50 ms throughout. */
const prober = `const seen = new Set()
setInterval(() => {
  for (let n = 0; n < ${containers.length}; n++) for (const port of [8000 + n, 8100 + n]) {
    if (seen.has(port)) continue
    const options = { host: '${hostAddress}', port, timeout: 900, agent: false }
    const request = require('http').get(options, (response) => response.on('error', () => {}).on('data', (name) => {
      if (!seen.has(port)) console.log(port + ' ' + String(name).trim())
      seen.add(port)
    }))
    request.on('timeout', () => request.destroy()).on('error', () => {})
  }
}, 50)
console.log('probing')`

const setUp = fixture(async () => {
  await network('stock', '--subnet=10.1.0.0/24')
  await network(
    'own',
    '--ipam-driver=midonet',
    '--subnet=10.2.0.0/24',
    '--ipv6',
    '--subnet=fd00:2::/64',
  )
  await cli('chain create name web', 'chain web add rule proto tcp dst-port 80 type accept')
  for (const [n, { name, options }] of containers.entries()) {
    const ports = ['-p', `${8000 + n}:80`, '-p', `${8100 + n}:81`]
    const script = `echo ${name} >/www/index.html; httpd -p 81 -h /www; exec httpd -f -p 80 -h /www`
    const run = ['run', '-d', '--restart=always', '--name', name, ...ports, ...options]
    await engine.mustDocker(...run, image, 'sh', '-c', script)
  }
  return engine.leftovers()
})

async function agentFirst(): Promise<void> {
  await engine.startAgent()
  await engine.startDocker()
}

async function dockerFirst(delayMs: number): Promise<void> {
  await Promise.all([engine.startDocker(), sleep(delayMs).then(() => engine.startAgent())])
}

/** Reboots and boots until Docker is in the middle of starting the containers. */
async function bootHalfway(): Promise<void> {
  await engine.reboot()
  await engine.startAgent()
  const ids = async () => (await engine.objects('endpoint')).map(({ id }) => id)
  const before = await ids()
  const docker = engine.spawn('dockerd', '--cgroup-parent', engine.cgroup)
  for (const output of [docker.stdout, docker.stderr]) output?.resume()
  await waitFor('a new endpoint', ids, (now) => now.some((id) => !before.includes(id)), bootMs)
}

const boots = [
  { title: 'the agent before Docker', start: agentFirst },
  // Docker gives up on a plugin after 15 s, and then continues its startup without it.
  { title: 'Docker 25 s before the agent', start: () => dockerFirst(25_000) },
  {
    title: 'the agent before Docker, after an interrupted boot',
    start: agentFirst,
    before: bootHalfway,
  },
  { title: 'both at once', start: () => dockerFirst(0) },
  { title: 'Docker 5 s before the agent', start: () => dockerFirst(5_000) },
]

async function states(): Promise<readonly string[]> {
  return Promise.all(
    containers.map(async ({ name }) => {
      type Inspected = { State: { Status: string; Error: string } }
      const { State } = await engine.askDocker<Inspected>(`/containers/${name}/json`)
      return `${name} ${State.Status} ${State.Error}`.trim()
    }),
  )
}

test.serial(
  'an unanswered SYN does not reach the next container with the same address',
  async (t) => {
    await network('reused', '--subnet=10.3.0.0/24')
    t.teardown(() => shell('/usr/bin/docker rm -f next; /usr/bin/docker network rm reused'))
    await webServer('silent', 'reused', '--label=org.midonet.security-groups=none', '-p', '8200:80')
    const sockets = new Sockets(await engine.namespaceOf('outside'))
    t.teardown(() => sockets.close())
    await eventually(t, () => tryFrom('outside', hostAddress, 8200), 'timeout')
    const connect = () => sockets.connect(hostAddress, 8200, 40_000, 1_000)
    await t.throwsAsync(connect, { name: 'AbortError' })
    await engine.mustDocker('rm', '-f', 'silent')
    await webServer('next', 'reused')
    t.is(await engine.address('next', 'reused'), '10.3.0.2')
    await t.throwsAsync(connect, { code: 'ECONNREFUSED' })
  },
)

for (let count = 0; count < scaled(isFullSize ? 20 : boots.length); count++) {
  const { title, start, before } = boots[count % boots.length] ?? { start: agentFirst }
  test.serial(`boot ${count + 1}: ${title}`, async (t) => {
    const objects = await setUp()
    await before?.()
    await engine.reboot()
    // The load ends with the next reboot at the latest.
    for (const _ of [1, 2]) engine.spawn('timeout', '60', 'sh', '-c', 'while :; do :; done')
    const lines = await startScript(t, 'outside', prober)
    const responses = () => lines().slice(1).sort()
    await start()
    await eventually(
      t,
      states,
      containers.map(({ name }) => `${name} running`),
      30_000,
    )
    await eventually(t, responses, allowed, bootMs)
    t.is(await engine.address('stock-db', 'stock'), '10.1.0.4')
    t.is(await engine.address('own-db', 'own'), '10.2.0.4')
    t.true(await engine.reaches('own-app', outsideAddress), 'egress works')
    await eventually(t, () => engine.leftovers(), objects, bootMs)
    t.deepEqual(responses(), allowed, 'no denied port has ever responded')
  })
}

test.afterEach.always('show the log of Docker', (t) => {
  if (!t.passed) t.log(engine.log('dockerd'))
})
