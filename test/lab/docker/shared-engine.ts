/**
 * One Engine for all test files of a bundled job. Importing this module adds the hooks that start and
 * close it. Files take turns: each declares its networks and containers with `withSetup`.
 */
import { once } from 'node:events'
import test, { type ExecutionContext } from 'ava'
import { waitFor } from '../../wait.ts'
import { Engine, EngineError, image } from '../engine.ts'

export const hostAddress6 = '2001:db8::1'
export const outsideAddress6 = '2001:db8::2'

export let engine: Engine
/** The set-up whose networks and containers exist at present. */
let current: (() => Promise<void>) | undefined

test.before('start the shared engine', async () => {
  engine = await Engine.start()
  await shell(`ip address add ${hostAddress6}/64 dev eth0 nodad
    ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad`)
})

test.after.always('close the shared engine', async () => {
  await engine?.close()
})

test.afterEach.always('show the log of the agent', (t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

/**
 * Returns a function that declares tests. Each finds what `setUp` creates and nothing else, and the
 * containers and networks that it adds are removed after it.
 */
export function withSetup(setUp: () => Promise<void>) {
  return (title: string, body: (t: ExecutionContext) => Promise<void>): void =>
    test.serial(title, async (t) => {
      if (current !== setUp) {
        await removeAll()
        await removeSecurityGroups()
        await setUp()
        current = setUp
      }
      const kept = Object.values(await listIds()).flat()
      t.teardown(() => removeExcept(kept))
      await body(t)
    })
}

/** Removes every container and network. The next test runs its set-up again. */
export async function removeAll(): Promise<void> {
  current = undefined
  await removeExcept([])
}

async function listIds(): Promise<{ containers: string[]; networks: string[] }> {
  const list = async (path: string) =>
    (await engine.askDocker<{ Id: string }[]>(path)).map(({ Id }) => Id)
  const custom = encodeURIComponent('{"type":["custom"]}')
  return {
    containers: await list('/containers/json?all=1'),
    networks: await list(`/networks?filters=${custom}`),
  }
}

async function removeExcept(kept: readonly string[]): Promise<void> {
  const all = await listIds()
  const containers = all.containers.filter((id) => !kept.includes(id))
  const networks = all.networks.filter((id) => !kept.includes(id))
  if (containers.length > 0) await engine.mustDocker('rm', '-f', ...containers)
  if (networks.length > 0) await engine.mustDocker('network', 'rm', ...networks)
}

async function removeSecurityGroups(): Promise<void> {
  for (const kind of ['chain', 'addressGroup'])
    for (const { id, name } of await engine.objects(kind))
      if (name !== undefined) await removeObject(kind, String(id))
}

/** Deletes an object of the topology together with its parts. */
export async function removeObject(kind: string, id: string): Promise<void> {
  await engine.post('/v1/transaction', { operations: [{ op: 'delete', kind, id, cascade: true }] })
}

/** Runs a script on the host and returns its output. @throws EngineError */
export async function shell(script: string): Promise<string> {
  return (await engine.sh(script)).trim()
}

/** Runs commands of `midonet cli` and returns their output. @throws EngineError */
export async function cli(...commands: string[]): Promise<string> {
  const { code, stdout, stderr } = await engine.midonet(
    'cli',
    ...commands.flatMap((command) => ['-e', command]),
  )
  if (code !== 0) throw new EngineError(`midonet cli: ${stderr}`)
  return stdout.trim()
}

export function network(name: string, ...options: string[]): Promise<string> {
  return engine.mustDocker('network', 'create', '--driver', 'midonet', ...options, name)
}

/** Starts a web server that responds with its name. */
export function webServer(name: string, on: string, ...options: string[]): Promise<void> {
  return startHttpd(name, `echo ${name} >/www/index.html`, ['--network', on, ...options])
}

/** Starts a web server that responds with `NAME sees ADDRESS`, the address of its client. */
export function witness(name: string, on: string, ...options: string[]): Promise<void> {
  const script = `mkdir -p /www/cgi-bin
    printf '#!/bin/sh\\necho\\necho ${name} sees $REMOTE_ADDR\\n' >/www/cgi-bin/index.cgi
    chmod +x /www/cgi-bin/index.cgi`
  return startHttpd(name, script, ['--network', on, ...options])
}

async function startHttpd(name: string, prepare: string, options: string[]): Promise<void> {
  const script = `${prepare}; exec httpd -f -p 80 -h /www`
  await engine.mustDocker('run', '-d', '--name', name, ...options, image, 'sh', '-c', script)
  await listening(name, 80)
}

/** Waits for a container's TCP server, so that the first request of a test can be expected to pass. */
export async function listening(container: string, port: number): Promise<void> {
  const sockets = async () => (await engine.exec(container, 'netstat', '-ltn')).stdout
  await waitFor(`${container} to listen`, sockets, new RegExp(`:${port} `))
}

/** The command prefix that enters the network of a container, of `host` or of `outside`. */
async function enter(place: string): Promise<[string, ...string[]]> {
  if (place === 'host') return ['env']
  if (place === 'outside') return ['ip', 'netns', 'exec', 'outside']
  return ['nsenter', '-t', await engine.pidOf(place), '-n', '--']
}

/**
 * One HTTP request from a container, `host` or `outside`. Returns the last line of the response,
 * `refused`, `unreachable` or `timeout`. @throws EngineError when it fails in another way
 */
export async function fetchFrom(
  from: string,
  address: string,
  port = 80,
  waitS = 15,
): Promise<string> {
  const { code, stdout, stderr } = await engine.fetchWithin(
    waitS,
    address,
    port,
    ...(await enter(from)),
  )
  if (stdout !== '') return stdout.trim().replace(/\[(?:::ffff:)?(.*)\]/, '$1')
  if (code === 124) return 'timeout'
  if (/refused|reset|Broken pipe/.test(stderr)) return 'refused'
  if (/unreachable|No route/.test(stderr)) return 'unreachable'
  throw new EngineError(`${from} got no response from ${address}:${port}: ${code} ${stderr}`)
}

/** `fetchFrom` with a short timeout, for a request that is expected to be dropped. */
export function tryFrom(from: string, address: string, port = 80): Promise<string> {
  return fetchFrom(from, address, port, 1.5)
}

/** Runs JavaScript in the network of a container, `host` or `outside`, and returns its output. */
export async function runScript(place: string, script: string): Promise<string> {
  const { stdout, stderr } = await engine.run(
    ...(await enter(place)),
    process.execPath,
    '-e',
    script,
  )
  return `${stdout}${stderr}`.trim()
}

/**
 * Starts JavaScript there until the end of the test, and waits for its first output. Returns a function
 * that reads the lines printed so far.
 */
export async function startScript(
  t: ExecutionContext,
  place: string,
  script: string,
): Promise<() => string[]> {
  // Killing nsenter would leave the script running in the machine.
  const ending = `process.stdin.on('end', () => process.exit()).resume();`
  const child = engine.spawn(...(await enter(place)), process.execPath, '-e', ending + script)
  const ended = once(child, 'exit')
  t.teardown(async () => {
    child.stdin?.end()
    await ended
  })
  let output = ''
  child.stdout?.on('data', (text) => {
    output += text
  })
  await waitFor(`the first output of ${script}`, () => output, /\n/)
  return () => output.trim().split('\n')
}
