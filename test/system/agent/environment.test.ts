/**
 * Tests that only the agent's own settings affect it: foreign environment variables, another locale, an
 * incomplete PATH, unusual umasks, and full or read-only file systems.
 */

import test, { type ExecutionContext } from 'ava'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { timers, waitForPasses } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

/** Variables that are common in shells and systemd units. */
const variables = {
  DOCKER_HOST: 'tcp://127.0.0.1:9',
  DOCKER_TLS_VERIFY: '1',
  DOCKER_CERT_PATH: '/nonexistent',
  DOCKER_CLIENT_TIMEOUT: '1',
  DOCKER_CONTEXT: 'elsewhere',
  http_proxy: 'http://127.0.0.1:9',
  https_proxy: 'http://127.0.0.1:9',
  HTTP_PROXY: 'http://127.0.0.1:9',
  ALL_PROXY: 'socks5://127.0.0.1:9',
  NODE_ENV: 'production',
  NODE_OPTIONS: '--max-old-space-size=512 --enable-source-maps --throw-deprecation',
  LANG: 'tr_TR.UTF-8',
  LC_ALL: 'de_DE.UTF-8',
  LANGUAGE: 'de',
  TZ: 'Asia/Kathmandu',
  TMPDIR: '/nonexistent',
  HOME: '/nonexistent',
  PATH: '/usr/local/bin:/usr/bin:/bin',
  IFS: '/',
} as const

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], {
    ...variables,
    ...timers({ reconcile: 1_000, confirm: 500, grace: 500 }),
  })
  await engine.mustDocker(
    'network',
    'create',
    '--driver',
    'midonet',
    '--subnet',
    '10.5.0.0/24',
    'net',
  )
  await engine.sleeper('one', 'net')
})
test.after.always('close the machine', async () => {
  await engine?.close()
})
test.afterEach.always('show the log of the agent', (t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

async function sh(t: ExecutionContext, script: string): Promise<string> {
  const { code, stdout, stderr } = await engine.run('sh', '-c', script)
  t.is(code, 0, `${script}: ${stderr}`)
  return stdout.trim()
}

test.serial('variables of other programs change nothing', async (t) => {
  const serve = ['run', '-d', '--name', 'web', '--network', 'net', '-p', '8080:80', image]
  await engine.mustDocker(...serve, 'httpd', '-f', '-p', '80', '-h', '/www')
  t.true(await engine.reaches('one', await engine.address('web', 'net')))
  t.true(await engine.reaches('one', outsideAddress))
  const page = async () =>
    (await engine.fetch(hostAddress, 8080, 'ip', 'netns', 'exec', 'outside')).stdout
  await eventually(t, page, /html/i)
  // An agent that asked another Docker would report a problem, or remove the network, by then.
  await waitForPasses(engine, 'reconciler', 3)
  const { problems, networks } = await engine.status()
  t.deepEqual([problems, networks.length], [[], 1])
  t.true(await engine.reaches('one', outsideAddress))
})

for (const mask of ['000', '077'])
  test.serial(`files and sockets have their modes with umask ${mask}`, async (t) => {
    await engine.stopAgent()
    await engine.startAgent(mask)
    // The socket gets Docker's group once Docker has answered.
    const shared = await sh(t, "stat -c '660 %g' /run/docker.sock")
    await eventually(t, () => sh(t, "stat -c '%a %g' /run/midonet/agent.sock"), shared)
    const modes = await sh(
      t,
      `cd /run/midonet; stat -c '%a %n' . jobs agent.pid ../docker/plugins/midonet.sock
       find /run/midonet /var/lib/midonet -perm /022 ! -type l ! -path /run/midonet/agent.sock ! -path /run/midonet/jobs`,
    )
    t.is(modes, '755 .\n1770 jobs\n644 agent.pid\n600 ../docker/plugins/midonet.sock')
    t.true(await engine.reaches('one', outsideAddress))
  })

test.serial(
  'the agent runs with a read-only /etc and a temporarily full /run/midonet',
  async (t) => {
    await engine.stopAgent()
    await sh(t, 'mount --bind /etc /etc; mount -o remount,bind,ro /etc')
    const fill = 'dd if=/dev/zero of=/run/midonet/full bs=1k 2>/dev/null || true'
    await sh(t, `mount -t tmpfs -o size=64k,mode=755 full /run/midonet; ${fill}`)
    await engine.startAgent()
    const create = ['network', 'create', '--driver', 'midonet', '--subnet', '10.6.0.0/24', 'more']
    await engine.mustDocker(...create)
    await engine.sleeper('two', 'more')
    t.true(await engine.reaches('two', outsideAddress))
    t.like((await engine.status()).problemDetails, [{ code: 'flow-state-unsaved' }])
    await sh(t, 'rm /run/midonet/full')
    t.deepEqual((await engine.status()).problems, [])
  },
)
