/** A host with 1 GiB for Docker, the agent and the containers runs the first tutorial and a Compose application. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { bundled } from '../../../packaging/project.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { Engine, image } from '../../lab/engine.ts'
import { examplesOf, outputPattern } from '../../lab/install/manual.ts'
import { limitMemory } from '../../lab/usage.ts'
import { eventually } from '../../wait.ts'

const services = 10
let engine: Engine

const run = (script: string) =>
  engine.run(
    'sh',
    '-ec',
    `PATH=/run/bin:$PATH; mkdir -p /run/work; cd /run/work; exec 2>&1\n${script}`,
  )

test.before(async () => {
  engine = await Engine.start([], {}, (engine) => limitMemory(engine, 2 ** 30))
  await run(`mkdir /run/bin
printf '#!/bin/sh\\nexec ${process.execPath} ${join(bundled, 'cli.js')} "$@"\\n' >/run/bin/midonet
chmod 755 /run/bin/midonet
docker tag ${image} busybox`)
})

test.after.always(() => engine?.close())

test.serial('the first tutorial', async (t) => {
  for (const { commands, output } of examplesOf('docs/tutorial/single-host.md'))
    if (output === undefined) t.like(await run(commands), { code: 0 }, commands)
    else await eventually(t, async () => (await run(commands)).stdout, outputPattern(output))
})

test.serial('thirty containers, in which each service may connect only to the next', async (t) => {
  const nameOf = (at: number) => `s${(at + services) % services}`
  const serviceOf = (at: number) => ({
    image,
    command: 'httpd -f -p 80 -h /etc',
    dns: dnsProxyAddress,
    deploy: { replicas: 3 },
    networks: {
      default: {
        driver_opts: {
          'org.midonet.ingress': `${nameOf(at - 1)}:80`,
          'org.midonet.egress': `${nameOf(at + 1)}:80`,
        },
      },
    },
  })
  const all = Array.from({ length: services }, (_, at) => at)
  const file = {
    services: Object.fromEntries(all.map((at) => [nameOf(at), serviceOf(at)])),
    networks: { default: { driver: 'midonet' } },
  }
  writeFileSync(`/proc/${engine.pid}/root/run/work/compose.yaml`, JSON.stringify(file))
  const compose = `${downloaded('conda-compose')}/bin/docker-compose`
  t.like(await run(`DOCKER_API_VERSION=1.41 ${compose} -p app up -d`), { code: 0 })
  await eventually(t, async () => (await engine.status()).problems, [])
  const reaches = async (from: number, to: number) =>
    (await engine.exec(`app-${nameOf(from)}-1`, 'wget', '-qO-', `http://${nameOf(to)}/hostname`))
      .code === 0
  for (const at of all)
    t.deepEqual([await reaches(at, at + 1), await reaches(at, at + 2)], [true, false])

  const { memory, forwarding } = await engine.status()
  t.is(forwarding?.forwarder?.flowLimit, 32_500)
  t.true(Number(memory?.mapBytes) < 30e6, `${memory?.mapBytes} bytes of maps`)
  t.regex((await run('midonet status')).stdout, /^memory: agent \d+ MB, eBPF maps \d+ MB$/m)
  t.regex(await engine.metrics(), /^midonet_connections_limit 32768$/m)
  const [events = ''] = ['memory.oom_control', 'memory.events']
    .map((name) => `${engine.daemonGroup}/${name}`)
    .filter(existsSync)
  t.regex(readFileSync(events, 'utf8'), /^oom_kill 0$/m)
})
