/**
 * Docker Engines of other releases: part of the long run. Each engine passes the
 * same tests as this release's.
 */
import { spawnSync } from 'node:child_process'
import test, { type ExecutionContext } from 'ava'
import { engineRoot } from '../../lab/engine-root.ts'

const isLong = process.env.MIDONET_LONG === '1'
const onlyLong = isLong ? test.serial : test.serial.skip
const checkout = new URL('../../../../', import.meta.url).pathname

for (const suite of ['trixie', 'sid']) {
  const passes = (t: ExecutionContext, name: string, ...options: readonly string[]) => {
    t.timeout(14 * 60_000)
    const file = new URL(name, import.meta.url).pathname
    const ava = ['node_modules/ava/entrypoints/cli.mjs', '--serial', '--timeout=10m']
    const { status, stdout } = spawnSync(process.execPath, [...ava, ...options, file], {
      cwd: checkout,
      env: { ...process.env, MIDONET_ENGINE_ROOT: engineRoot(suite) },
      encoding: 'utf8',
    })
    t.is(status, 0, stdout.slice(-4000))
  }

  onlyLong(`the engine of Debian ${suite} passes the tests of Docker`, (t) =>
    passes(t, 'docker.test.js'),
  )

  onlyLong(`the engine of Debian ${suite} sees our networks as its own`, (t) =>
    passes(t, 'docker-alike.test.js'),
  )

  onlyLong(`two engines of Debian ${suite} share networks and names`, (t) =>
    passes(t, 'docker-hosts.test.js'),
  )

  onlyLong(`the engine of Debian ${suite} with the plugin, in no Swarm`, (t) =>
    passes(t, 'plugin-alone.test.js'),
  )

  onlyLong(`three engines of Debian ${suite}: a Swarm's ports published in mode ingress`, (t) =>
    passes(t, 'swarm-fault.test.js', '--match=published in mode ingress*'),
  )
}
