/** The lists of Compose services on a real engine: amendments, and the meaning of a name. */
import test, { type ExecutionContext } from 'ava'
import { type ComposeVersion, composeWith } from '../../lab/docker/compose.ts'
import { engine } from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'

type Lists = Readonly<Record<string, string>>

/** Returns a service that serves a page on port 80. */
function service(lists: Lists = {}, more: object = {}): object {
  return {
    image,
    command: ['sh', '-c', 'echo hello >/www/index.html; exec httpd -f -h /www'],
    stop_signal: 'SIGKILL',
    dns: '169.254.0.53',
    labels: Object.fromEntries(
      Object.entries(lists).map(([key, list]) => [`org.midonet.${key}`, list]),
    ),
    ...more,
  }
}

/** Returns a runner of Compose's commands for a project, which is removed after the test. */
function project(
  t: ExecutionContext,
  name: string,
  services: object,
  { version = '5' as ComposeVersion, network = { driver: 'midonet' } as object } = {},
) {
  const file = JSON.stringify({ services, networks: { default: network } })
  const run = (...words: string[]) => composeWith(engine, version, file, '-p', name, ...words)
  t.teardown(() => run('down', '--remove-orphans'))
  return async (...words: string[]) => {
    const result = await run(...words)
    t.is(result.code, 0, result.stderr)
    return result.stdout
  }
}

const fetching = (server: string) => ['timeout', '3', 'wget', '-qO-', `http://${server}`]

async function fetches(client: string, server: string): Promise<boolean> {
  return (await engine.docker('exec', client, ...fetching(server))).stdout.includes('hello')
}

async function amend(name: string, lists: object): Promise<string> {
  const body = JSON.stringify({ project: 'shop', service: name, ...lists })
  const { stdout } = await engine.run(
    ...['curl', '-s', '--unix-socket', '/run/midonet/agent.sock', '-d', body],
    ...['-H', 'Content-Type: application/json', 'http://agent/policy/amend'],
  )
  return stdout
}

test.serial(
  'an amendment applies at once, outlives restarts and ends with its container',
  async (t) => {
    const compose = project(t, 'shop', {
      app: service({ egress: 'none' }),
      db: service({ ingress: 'app:80' }, { dns: [] }),
    })
    await compose('up', '-d', '--scale', 'app=2')
    await engine.mustDocker('stop', 'shop-app-2')
    t.false(await fetches('shop-app-1', 'db'))
    t.regex(await amend('db', { egress: ['example.com:443'] }), /shop-db-1: .*dns: 169.254.0.53/)
    t.regex(await amend('app', { egres: ['db:80'] }), /INVALID_REQUEST.*egres/)
    t.is(await amend('app', { egress: ['db:80'] }), '{"containers":["shop-app-1","shop-app-2"]}')
    t.true(await fetches('shop-app-1', 'db'))
    t.regex((await engine.midonet('policy', 'show', 'app')).stdout, /egress label lacks db:80/)
    await engine.stopAgent()
    await engine.startAgent()
    await engine.mustDocker('restart', 'shop-app-1', 'shop-app-2')
    for (const name of ['shop-app-1', 'shop-app-2']) t.true(await fetches(name, 'db'), name)
    t.regex(
      (await engine.midonet('status')).stdout,
      /service app of project shop .*\(egress db:80\)/,
    )
    t.deepEqual((await engine.status()).problems, [])
    await compose('up', '-d', '--force-recreate', '--scale', 'app=1', 'app')
    t.false(await fetches('shop-app-1', 'db'))
    t.notRegex((await engine.midonet('status')).stdout, /labels of its containers/)
  },
)
