/** The IPv6 clients of containers that have lists but no IPv6, also across restarts of the agent. */
import type { ExecutionContext } from 'ava'
import { httpScript, proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import {
  cli,
  engine,
  fetchFrom,
  hostAddress6,
  listening,
  network,
  outsideAddress6,
  shell,
  startScript,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const scenario = withSetup(async () => {
  await network('four', '--subnet', '10.1.0.0/24')
})

const on = (options: Record<string, string>) => withPolicy('four', options)
const fetchOutside = (port: number) => fetchFrom('outside', hostAddress6, port)
const midonet = async (...words: string[]) => (await engine.midonet(...words)).stdout
const relays = async () => (await engine.run('pgrep', '-c', 'midonet-relay')).stdout.trim()

async function setList(...entries: string[]): Promise<void> {
  const { code, stderr } = await engine.midonet('policy', 'set', 'clients', ...entries)
  if (code !== 0) throw new Error(stderr)
}

async function echoServer(name: string, networkOption: string, port: number): Promise<void> {
  const options = ['--name', name, '--network', networkOption, '-p', `${port}:80`, ...proxyDns]
  await engine.mustDocker('run', '-d', ...options, image, 'nc', '-ll', '-p', '80', '-e', 'cat')
  await listening(name, 80)
}

/** Opens a connection that exchanges data until it ends. Its client never closes its own side. */
async function hold(t: ExecutionContext, from: 'outside' | 'host', port: number) {
  const host = from === 'host' ? '::1' : hostAddress6
  const lines = await startScript(
    t,
    from,
    `const socket = require('net').connect({ host: '${host}', port: ${port}, allowHalfOpen: true })
    const send = () => socket.readableEnded || socket.destroyed || socket.write('x')
    socket.on('connect', send).on('data', () => setTimeout(send, 50) && console.log('echo'))
    socket.on('end', () => console.log('end')).on('error', () => console.log('reset'))`,
  )
  const last = () => lines().at(-1) ?? ''
  return {
    last,
    /** Returns `echo` after data that was sent from now on has returned, or how the connection has ended. */
    async probe(): Promise<string> {
      const enough = lines().length + 5
      await waitFor('an echo', () => lines().length >= enough || last() !== 'echo', true)
      return last()
    },
  }
}

scenario('a port that is open to any client is open to IPv6 clients', async (t) => {
  await Promise.all([
    webServer('egress', on({ egress: 'none' }), '-p', '8080:80', ...proxyDns),
    webServer('open', on({ ingress: 'any:80', egress: 'none' }), '-p', '[::]:8081:80', ...proxyDns),
    // The list has the host's port, and everything except `any` for the container's.
    webServer('closed', on({ ingress: 'host internet any:8082 any:80/udp' }), '-p', '8082:80'),
  ])
  t.deepEqual(await Promise.all([8080, 8081, 8082].map(fetchOutside)), [
    'egress',
    'open',
    'refused',
  ])
  t.is(await fetchFrom('host', '::1', 8082), 'closed')
  const cause = /ingress list; the proxy for IPv6 clients needs the entry any:80\b/
  const line = new RegExp(`${outsideAddress6} .*closed.*${cause.source}`)
  await eventually(t, () => midonet('flows', '--denied'), line)
  t.regex(await midonet('trace', outsideAddress6, `[${hostAddress6}]:8082`), cause)
  t.regex(await midonet('trace', outsideAddress6, `[${hostAddress6}]:8080`), /port egress: output/)
  t.regex(await midonet('inspect', 'egress'), /\[::\]:8080/)
  t.notRegex(await midonet('inspect', 'closed'), /\[::\]:8082/)
})

scenario("in NAT mode, the verdict depends on the container's port too", async (t) => {
  for (const name of ['twin', 'hidden']) {
    const ipam = ['--ipam-driver', 'midonet', '--ipam-opt', `org.midonet.space=${name}`]
    await network(name, ...ipam, '--subnet', '10.5.0.0/24')
  }
  const ports = ['-p', '8080:80', '-p', '8081:81']
  await webServer('web', withPolicy('hidden', { ingress: 'any:80 host' }), ...ports)
  await startScript(t, 'web', httpScript('admin', 81))
  t.deepEqual(await Promise.all([8080, 8081].map(fetchOutside)), ['web', 'refused'])
  t.is(await fetchFrom('host', '::1', 8081), 'admin')
})

scenario('observe mode serves IPv6 clients, and suggests the entry that they need', async (t) => {
  await webServer('watched', on({ observe: 'true' }), '-p', '8080:80', ...proxyDns)
  t.is(await fetchOutside(8080), 'watched')
  await eventually(t, () => midonet('policy', 'suggest', 'four'), /ingress: "?any:80"?\n/)
})

scenario('a tighter list or a new chain resets the connections of IPv6 clients', async (t) => {
  await setList('any:80')
  await Promise.all([
    echoServer('listed', on({ ingress: '@clients' }), 8080),
    echoServer('plain', 'four', 8081),
  ])
  const remote = await hold(t, 'outside', 8080)
  const local = await hold(t, 'host', 8080)
  const other = await hold(t, 'outside', 8081)
  await setList('any:70-90', 'host')
  t.is(await remote.probe(), 'echo')
  await setList('host')
  await eventually(t, remote.last, 'reset')
  t.deepEqual([await local.probe(), await other.probe()], ['echo', 'echo'])
  await cli('chain create name empty', 'bridge four set infilter empty')
  t.teardown(() => cli('bridge four clear infilter').then(() => undefined))
  await eventually(t, other.last, 'reset')
  t.is(await local.probe(), 'echo')
})

scenario('connections survive restarts, but not a tighter list or their container', async (t) => {
  await setList('any:80')
  await Promise.all([
    echoServer('listed', on({ ingress: '@clients', egress: 'none' }), 8080),
    echoServer('plain', 'four', 8081),
  ])
  const remote = await hold(t, 'outside', 8080)
  const local = await hold(t, 'host', 8080)
  await engine.stopAgent()
  t.deepEqual([await remote.probe(), await local.probe()], ['echo', 'echo'])
  await engine.startAgent()
  const later = await hold(t, 'outside', 8081)
  await engine.stopAgent()
  await engine.startAgent()
  t.is(await relays(), '2')
  for (const client of [remote, local, later]) t.is(await client.probe(), 'echo')

  await setList('host')
  await eventually(t, remote.last, 'reset')
  t.is(await local.probe(), 'echo')
  await engine.mustDocker('rm', '-f', 'listed')
  await eventually(t, relays, '1')
  t.not(local.last(), 'echo')
  t.is(await later.probe(), 'echo')

  await engine.stopAgent()
  t.like(await engine.midonet('agent', '--clean'), { code: 0 })
  await eventually(t, relays, '0')
  await eventually(t, later.last, 'reset')
  t.notRegex(await shell('ls /run/midonet'), /relays/)
  await engine.startAgent()
})
