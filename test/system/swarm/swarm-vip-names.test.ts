/** The names of the label's VIPs on a Swarm network, with the managed plugin. */
import test from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { SwarmMachines } from '../../lab/docker/swarm-machines.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const asked = (name: string) => `nslookup -type=a ${name} 127.0.0.11 | sed -n 's/^Address: //p'`

test('containers on a Swarm network reach a VIP by name, and a service keeps its own', async (t) => {
  const swarm = await SwarmMachines.open(builtPlugin(), 2)
  t.teardown(() => swarm.close())
  const [one, two] = [swarm.machine(0), swarm.machine(1)]
  const run = async (engine: Engine, script: string) =>
    (await engine.exec('client', 'sh', '-c', script)).stdout.trim()
  await swarm.createNetwork('net', '10.110.0.0/24')
  for (const engine of [one, two]) await engine.sleeper('client', 'net')
  // The default route of this client leads to Docker's bridge.
  await two.mustDocker('network', 'create', 'a-bridge')
  await two.mustDocker('network', 'connect', 'a-bridge', 'client')
  const service = 'service create -d --no-resolve-image --name shop_db --network name=net,alias=db'
  await one.mustDocker(...service.split(' '), image, 'sleep', '600')
  await swarm.converged('shop_db')
  await waitFor('the service', () => run(two, asked('db')), /^10\.110\./)
  const ofService = await run(two, asked('db'))

  const project = ['project=blog', 'service=db', 'config-hash=1'].map(
    (label) => `--label=com.docker.compose.${label}`,
  )
  const server = ['sh', '-c', 'echo member >/www/index.html; exec httpd -f -h /www']
  const flags = ['--network=net', '--label=org.midonet.vip=db', ...project]
  await one.mustDocker('run', '-d', ...flags, image, ...server)
  for (const engine of [one, two]) {
    await eventually(t, () => run(engine, asked('blog_db.net')), /^198\.19\.[\d.]+$/)
    await eventually(t, () => run(engine, 'timeout 3 wget -qO- http://blog_db/'), 'member')
    t.is(await run(engine, asked('db')), ofService)
  }
  const first = await two.mustDocker(
    'run',
    '--rm',
    '--network=net',
    image,
    'sh',
    '-c',
    asked('blog_db'),
  )
  t.regex(first, /^198\.19\./)
})
