/** The projects that the commands cannot deploy themselves. Their printed steps must work. */
import test from 'ava'
import type { PolicyInForce } from '../../../api/policy.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { ComposeFolder, installCommands } from '../../lab/docker/compose-folder.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { waitFor } from '../../wait.ts'

const server = `image: ${image}, stop_grace_period: 1s, command: "nc -ll -p 80 -e echo hello"`
const services = `services:\n  web: { ${server} }\n  db: { ${server} }\n`
const stepsIn = (output: string) => output.match(/^ {2}\S.*/gm)?.join('\n') ?? 'false'

async function reaches(engine: Engine, from: string, to: string): Promise<boolean> {
  const id = await engine.mustDocker('ps', '-q', '-f', `name=${from}`)
  if (id === '') return false
  const script = `sleep 1 | timeout 3 nc ${to} 80`
  return (await engine.exec(id, 'sh', '-c', script)).stdout.includes('hello')
}

async function modesOf(engine: Engine): Promise<string> {
  return (await engine.ask<PolicyInForce[]>('/policy')).map(({ mode }) => mode).join(' ')
}

test.serial('a stack gets its file, and the steps that deploy it', async (t) => {
  t.timeout(400_000)
  const swarm = await SwarmMachines.open(builtPlugin(), 1)
  t.teardown(() => swarm.close())
  const engine = swarm.machine(0)
  await installCommands(engine, ['1.29'])
  const folder = new ComposeFolder(engine, 'stack', '1.29')
  await folder.write({ 'stack.yaml': `version: "3.8"\n${services}` })
  await folder.must('docker stack deploy -c stack.yaml shop')
  const follow = async (command: string, mode: string) => {
    const output = await folder.must(`midonet ${command} --yes -p shop -f stack.yaml`)
    t.log(output)
    await folder.must(stepsIn(output))
    await waitFor(mode, () => modesOf(engine), `${mode} ${mode}`, swarmMs)
  }
  await follow('observe', 'observe')
  await waitFor('the VIP', () => reaches(engine, 'shop_web', 'db'), true, swarmMs)
  await follow('enforce', 'enforce')
  await waitFor('the VIP', () => reaches(engine, 'shop_web', 'db'), true, swarmMs)
  t.false(await reaches(engine, 'shop_db', 'web'))
  const output = await folder.must('midonet allow --yes -p shop -f stack.yaml db web:80')
  t.regex(output, /^ {2}docker stack deploy -c stack.yaml -c compose.midonet.yaml shop$/m)
})

test.serial('a project on two hosts gets the traffic of both, and is not deployed', async (t) => {
  t.timeout(400_000)
  const cluster = await DockerCluster.start(t, 2)
  const network = `networks:
  default:
    driver: midonet
    driver_opts: { org.midonet.bridge: shop }
    ipam: { driver: midonet, config: [{ subnet: 10.7.0.0/24 }] }\n`
  const hosts = await Promise.all(
    ['web', 'db'].map(async (service, at) => {
      const engine = cluster.engine(at)
      await installCommands(engine, ['1.29'])
      const folder = new ComposeFolder(engine, 'shop', '1.29')
      await folder.write({ 'compose.yaml': services + network })
      await folder.compose(`up -d ${service}`)
      return { engine, folder, service }
    }),
  )
  const [near, far] = [cluster.engine(0), cluster.engine(1)]
  const follow = async (command: string) => {
    const [{ folder } = { folder: undefined }] = hosts
    const before = await near.mustDocker('ps', '-q')
    const output = (await folder?.must(`midonet ${command} --yes`)) ?? ''
    t.log(output)
    t.regex(output, /not deployed. shop runs on \S+, \S+/)
    t.is(await near.mustDocker('ps', '-q'), before)
    for (const host of hosts) {
      await host.folder.write(folder?.read() ?? {})
      await host.folder.must(`${stepsIn(output)} ${host.service}`)
    }
  }
  await waitFor('the name', () => reaches(near, 'web', 'db'), true)
  await follow('observe')
  await waitFor('the name', () => reaches(near, 'web', 'db'), true)
  await follow('enforce')
  await waitFor('the lists', () => modesOf(near), 'enforce enforce')
  await waitFor('the name', () => reaches(near, 'web', 'db'), true)
  t.false(await reaches(far, 'db', 'web'))
})
