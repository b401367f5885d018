/** The host ports of published VIPs, beside the processes and containers that use the same ports. */
import type { ExecutionContext } from 'ava'
import {
  cli,
  engine,
  fetchFrom,
  network,
  removeObject,
  startScript,
  tryFrom,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await network('shop', '-o', 'org.midonet.router=shop')
  await webServer('member', 'shop')
  await webServer('site', 'shop', '-p', '8081:80')
  await webServer('bridged', 'bridge', '-p', '8082:80')
})

const pool = 'load-balancer front pool web'
const publish = (port: number) => cli(`${pool} vip http set publish ${port}`)
const fetch = (port: number) => fetchFrom('outside', hostAddress, port)
const problems = async () => (await engine.midonet('status')).stdout.replace(/\s+/g, ' ')

async function createBalancer(t: ExecutionContext): Promise<void> {
  await cli(
    'load-balancer create name front router shop',
    'load-balancer front create pool name web',
    `${pool} create member container member protocol-port 80`,
    `${pool} create vip name http address 203.0.113.7 protocol-port 80`,
  )
  const [balancer] = await engine.objects('loadBalancer')
  t.teardown(() => removeObject('loadBalancer', String(balancer?.id)))
}

const hostServer = (port: number) => `require('node:http')
  .createServer((_, response) => response.end('host'))
  .listen(${port}, () => console.log('ready'))`

scenario('a request for a port that is in use is refused with the name of its owner', async (t) => {
  await createBalancer(t)
  await startScript(t, 'host', hostServer(2222))
  await cli(`${pool} create vip name old address 203.0.113.8 protocol-port 80 publish 8083`)
  const owners = [
    [2222, /process node \(pid \d+\)/, 'host'],
    [8081, /container site/, 'site'],
    [8082, /container bridged/, 'bridged'],
    [8083, /VIP old/, 'member'],
  ] as const
  for (const [port, owner, answer] of owners) {
    await t.throwsAsync(publish(port), { message: owner })
    t.is(await fetch(port), answer)
  }
})

scenario(
  'a container cannot take the port of a VIP, and gets it as soon as it is free',
  async (t) => {
    await createBalancer(t)
    const refusals = { shop: /port is already allocated to VIP http/, bridge: /already in use/ }
    for (const [on, message] of Object.entries(refusals)) {
      await publish(9000)
      t.is(await fetch(9000), 'member')
      await t.throwsAsync(webServer('refused', on, '-p', '9000:80'), { message })
      await cli(`${pool} vip http clear publish`)
      await webServer('late', on, '-p', '9000:80')
      t.is(await fetch(9000), 'late')
      await engine.mustDocker('rm', '-f', 'late', 'refused')
    }
  },
)

scenario(
  'a port works without the agent, and goes to a container that has bound it meanwhile',
  async (t) => {
    await createBalancer(t)
    await publish(9001)
    await engine.stopAgent('KILL')
    t.is(await fetch(9001), 'member')
    await engine.startAgent()
    t.is(await fetch(9001), 'member')
    await engine.stopAgent()
    await webServer('squatter', 'bridge', '-p', '9001:80')
    await engine.startAgent()
    await eventually(t, () => tryFrom('outside', hostAddress, 9001), 'squatter')
    await eventually(t, problems, /VIP http: port 9001\/tcp .* container squatter has it/)
    // Neither the gap nor a restart of the agent in it gives the port to the VIP.
    await engine.mustDocker('rm', '-f', 'squatter')
    await engine.stopAgent()
    await engine.startAgent()
    await webServer('recreated', 'shop', '-p', '9001:80')
    t.is(await fetch(9001), 'recreated')
    await eventually(t, problems, /because container recreated has it/)
    await engine.mustDocker('rm', '-f', 'recreated')
    await eventually(t, () => tryFrom('outside', hostAddress, 9001), 'member', 60_000)
    t.notRegex(await problems(), /9001\/tcp is not published/)
  },
)
