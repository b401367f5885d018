/** The Docker API proxy of the managed plugin, enabled with the commands of its guide. */
import test from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { readyStatus, startPlugin, useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { followGuide, proxySocket } from './proxy-machine.ts'

test('the managed plugin serves the proxy on the host once it is enabled', async (t) => {
  const engine = await useBareEngine(t)
  await startPlugin(engine, builtPlugin())
  t.is((await engine.run('test', '-e', proxySocket)).code, 1)
  await followGuide(t, engine, 'With the managed plugin')
  await readyStatus(engine)
  await followGuide(t, engine, 'Use the Docker CLI and Compose')
})
