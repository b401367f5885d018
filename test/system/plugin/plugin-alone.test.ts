/** The managed plugin as it comes, whose networks are a Swarm's, on an engine that is in none. */

import test from 'ava'
import { builtPlugin } from '../../lab/built-plugin.ts'
import { Engine } from '../../lab/engine.ts'

/** `engines.test.ts` runs it with engines of other releases. */
const name = 'midonet:swarm'

test.serial(
  'without a Swarm a network is refused, or of this host and gone when it is removed',
  async (t) => {
    t.timeout(5 * 60_000)
    const engine = await Engine.startBare()
    try {
      await engine.mustDocker('plugin', 'create', name, builtPlugin())
      await engine.mustDocker('plugin', 'enable', name)
      const major = Number.parseInt(
        await engine.mustDocker('version', '-f', '{{.Server.Version}}'),
        10,
      )
      for (let times = 0; times < 2; times++) {
        const create = ['network', 'create', '-d', name, '--subnet', '10.7.0.0/24', 'alone']
        const { code, stderr } = await engine.docker(...create)
        if (major < 25) {
          t.regex(stderr, /not a swarm manager/)
          return
        }
        t.is(code, 0, stderr)
        await engine.sleeper('one', 'alone', '--stop-timeout', '1')
        await engine.sleeper('two', 'alone', '--stop-timeout', '1')
        t.true(await engine.reaches('one', await engine.address('two', 'alone')))
        await engine.mustDocker('rm', '-f', 'one', 'two')
        await engine.mustDocker('network', 'rm', 'alone')
        for (const kind of ['network', 'router', 'uplink', 'port'])
          t.deepEqual(await engine.objects(kind), [], kind)
      }
    } finally {
      await engine.close()
    }
  },
)
