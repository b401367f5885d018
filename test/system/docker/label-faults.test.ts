/** Labelled containers that start while the agent's connection to a real Docker fails. */

import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import test, { type ExecutionContext } from 'ava'
import { fixture } from '../../fixture.ts'
import { main } from '../../lab/bundle.ts'
import { lookUp } from '../../lab/dns-upstream.ts'
import { countArrivals, proxyDns } from '../../lab/docker/policy.ts'
import { cli, engine, network, startScript } from '../../lab/docker/shared-engine.ts'
import { image, outsideAddress } from '../../lab/engine.ts'
import type { Fault } from '../../lab/programs/docker-relay.ts'
import { eventually } from '../../wait.ts'

const label = 'org.midonet.security-groups=web'
const lists = ['--label', 'org.midonet.ingress=client:80', '--label', 'org.midonet.egress=none']
const script = `ping -i 0.1 ${outsideAddress} & httpd -p 81 -h /www; exec httpd -f -p 80 -h /www`
const serve = ['sh', '-c', script]
const codes = async () => (await engine.status()).problemDetails?.map(({ code }) => code) ?? []

/** Restarts the agent behind the relay. The group `web` accepts port 80, and so denies port 81. */
const relay = fixture(async () => {
  const program = new URL('../../lab/programs/docker-relay.js', import.meta.url).pathname
  const child = engine.spawn(process.execPath, program, '/run/relay.sock')
  const lines = createInterface(child.stdout ?? process.stdin)
  await once(lines, 'line')
  await engine.stopAgent()
  await engine.startAgent('022', { MIDONET_DOCKER_SOCKET: '/run/relay.sock' })
  await network('shop', '--subnet', '10.1.0.0/24')
  await cli('chain create name web', 'chain web add rule proto tcp dst-port 80 type accept')
  await engine.sleeper('client', 'shop', '--ip', '10.1.0.2')
  return async (faults: readonly Fault[]) => {
    child.stdin?.write(`${JSON.stringify(faults)}\n`)
    await once(lines, 'line')
  }
})

/** Connects to both ports every 20 ms. The result lists `ADDRESS:PORT` for each success, and `round` for each attempt. */
function probe(t: ExecutionContext, addresses: readonly string[]) {
  return startScript(
    t,
    'client',
    `setInterval(() => {
      for (const host of ${JSON.stringify(addresses)})
        for (const port of [80, 81]) {
          const socket = require('net').connect({ host, port, timeout: 500 })
          socket.on('connect', () => { console.log(host + ':' + port); socket.destroy() })
          socket.on('timeout', () => socket.destroy()).on('error', () => {})
        }
      console.log('round')
    }, 20)`,
  )
}

const start = (name: string, address: string, ...rest: string[]) =>
  engine.mustDocker(
    'run',
    '-d',
    '--stop-timeout',
    '0',
    '--name',
    name,
    '--network',
    'shop',
    '--ip',
    address,
    ...rest,
    ...serve,
  )

type Code = Awaited<ReturnType<typeof codes>>[number]

/** `problem` shows while the faults last. Without one, the container must become reachable despite them. */
const cases: readonly { title: string; faults: readonly Fault[]; problem?: Code }[] = [
  {
    title: 'listings fail',
    faults: [{ path: '^/containers/json', action: 'error' }],
    problem: 'docker-sync-failed',
  },
  {
    title: 'listings are truncated',
    faults: [{ path: '^/containers/json', action: 'truncate' }],
    problem: 'docker-sync-failed',
  },
  {
    title: 'all connections are reset',
    faults: [{ path: '', action: 'reset' }],
    problem: 'docker-sync-failed',
  },
  {
    title: 'images cannot be inspected',
    faults: [{ path: '^/images/', action: 'error' }],
    problem: 'label-origin-unknown',
  },
  {
    title: 'listings are slow',
    faults: [{ path: '^/containers/json', action: 'delay', delayMs: 2_000 }],
  },
  { title: 'the event stream is broken', faults: [{ path: '^/events', action: 'error' }] },
  { title: 'the event stream is silent', faults: [{ path: '^/events', action: 'stall' }] },
]

/** The agent sees only Docker's API if it has another view of the file system, as the managed plugin can. */
async function hideDirectory(t: ExecutionContext): Promise<void> {
  const program = '/run/without-directory.js'
  const words = ['--mount', 'sh', '-c', 'mount -t tmpfs tmpfs /var/lib/docker && exec "$0" "$1"']
  const all = JSON.stringify([...words, process.execPath, main])
  const run = `require('child_process').spawnSync('unshare', ${all}, { stdio: 'inherit' })`
  writeFileSync(`/proc/${engine.pid}/root${program}`, run)
  await engine.stopAgent()
  await engine.startAgent('022', undefined, program)
  t.teardown(async () => {
    await engine.stopAgent()
    await engine.startAgent()
  })
}

const variants = cases.flatMap((given) => [true, false].map((hasFiles) => ({ ...given, hasFiles })))

for (const [at, { title, faults, problem, hasFiles }] of variants.entries())
  test.serial(`labels hold while ${title}${hasFiles ? '' : ', without files'}`, async (t) => {
    const inject = await relay()
    if (!hasFiles) await hideDirectory(t)
    const [grouped = '', listed = '', plain = ''] = [0, 1, 2].map(
      (n) => `10.1.0.${40 + 3 * at + n}`,
    )
    const results = await probe(t, [grouped, listed, plain])
    const leaks = await countArrivals('leaks', 'icmp type echo-request')
    const rounds = () => results().filter((line) => line === 'round').length
    t.teardown(() => engine.docker('rm', '-f', 'grouped', 'listed', 'plain'))
    t.teardown(() => inject([]))
    await inject(faults)
    await start('listed', listed, ...proxyDns, ...lists, image)
    if (problem !== undefined) await eventually(t, codes, (found) => found.includes(problem))
    // The servers must be listening, or a closed port would prove nothing.
    const sockets = () => engine.exec('listed', 'cat', '/proc/net/tcp', '/proc/net/tcp6')
    await eventually(t, async () => (await sockets()).stdout, /:0051 0+:0000 0A/)
    const before = rounds()
    await eventually(t, rounds, (count) => count > before + 50)
    t.is(await leaks(), 0)
    const { rcode } = await lookUp(await engine.namespaceOf('listed'), proxyDns[1], 'example.com')
    const isClosed = problem === 'label-origin-unknown' || (problem !== undefined && !hasFiles)
    if (isClosed) t.is(rcode, 'SERVFAIL', 'a client would cache NXDOMAIN')
    await Promise.all([
      start('grouped', grouped, '--label', label, image),
      start('plain', plain, image),
    ])
    if (problem !== undefined) await inject([])
    const reached = () => [...new Set(results())].filter((line) => line !== 'round').sort()
    const allowed = [`${grouped}:80`, `${listed}:80`, `${plain}:80`, `${plain}:81`]
    await eventually(t, reached, allowed)
    await inject([])
    await eventually(t, codes, [])
    t.deepEqual(reached(), allowed)
  })

test.serial(
  "a label keeps its origin after Docker has dropped the container's image",
  async (t) => {
    await relay()
    const groupsOf = async (name: string) => {
      const endpoint = (await engine.status()).endpoints.find(({ container }) => container === name)
      return endpoint?.groupsLabel && endpoint.groups.join()
    }
    await engine.mustDocker(
      'commit',
      '--pause=false',
      '--change',
      `LABEL ${label}`,
      'client',
      'guest',
    )
    await engine.mustDocker('commit', '--pause=false', 'client', 'own')
    await start('guest', '10.1.0.30', 'guest')
    await start('own', '10.1.0.31', '--label', label, 'own')
    const expectOrigins = async () => {
      await eventually(t, () => groupsOf('own'), 'web')
      t.true(await engine.isBlocked('guest', '10.1.0.2'))
      await eventually(t, codes, ['label-from-image'])
    }
    await expectOrigins()
    await engine.mustDocker('stop', 'guest', 'own')
    await engine.mustDocker('rmi', '-f', 'guest', 'own')
    await engine.stopAgent()
    await engine.startAgent()
    await engine.mustDocker('start', 'guest', 'own')
    await expectOrigins()
    await engine.mustDocker('rm', '-f', 'guest', 'own')
  },
)
