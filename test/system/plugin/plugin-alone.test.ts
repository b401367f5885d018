/** The managed plugin with its default settings, whose networks belong to a Swarm, on an engine outside any Swarm. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName, startPlugin, useBareEngine } from '../../lab/docker/plugin-machine.ts'

const create = ['network', 'create', '-d', pluginName, '--subnet', '10.7.0.0/24', 'alone']

const root = process.env.MIDONET_ENGINE_ROOT ?? '/'
const version = execFileSync('chroot', [root, '/usr/sbin/dockerd', '--version'], {
  encoding: 'utf8',
})

if (Number(/version (\d+)/.exec(version)?.[1]) < 25)
  test.serial('without a Swarm, Docker before 25 refuses a network', async (t) => {
    const engine = await useBareEngine(t)
    await startPlugin(engine, builtPlugin())
    t.regex((await engine.docker(...create)).stderr, /not a swarm manager/)
    t.deepEqual(await engine.objects('network'), [])
  })
else
  test.serial('without a Swarm, a network is local and leaves nothing behind', async (t) => {
    const engine = await useBareEngine(t)
    await startPlugin(engine, builtPlugin())
    for (let round = 0; round < 2; round++) {
      await engine.mustDocker(...create)
      for (const name of ['one', 'two']) await engine.sleeper(name, 'alone')
      t.true(await engine.reaches('one', await engine.address('two', 'alone')))
      await engine.mustDocker('rm', '-f', 'one', 'two')
      await engine.mustDocker('network', 'rm', 'alone')
      for (const kind of ['network', 'router', 'uplink', 'port'])
        t.deepEqual(await engine.objects(kind), [], kind)
    }
  })
