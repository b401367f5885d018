/** Containers and networks that come and go while users' objects refer to them, and their bandwidth limits. */

import {
  cli,
  engine,
  fetchFrom,
  listening,
  network,
  removeObject,
  shell,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {})

for (const ipam of ['default', 'midonet'])
  scenario(
    `a mirror and a trace request do not block a restart with the IPAM driver ${ipam}`,
    async (t) => {
      await network('dk', '--ipam-driver', ipam, '--subnet', '10.4.0.0/24')
      await Promise.all([engine.sleeper('m1', 'dk'), engine.sleeper('m2', 'dk')])
      const named = async () =>
        (await engine.status()).endpoints.map((endpoint) => endpoint.container).sort()
      await eventually(t, named, ['m1', 'm2'])
      await cli(
        'mirror create port m1 point in to-port m2',
        'mirror create port m2 point in to-port m1',
        'tracerequest create port m1 limit 2',
      )
      await engine.mustDocker('restart', '-t', '0', 'm1')
      t.true(await engine.reaches('m1', await engine.address('m2', 'dk')))
      t.is((await engine.objects('endpoint')).length, 2)
      t.deepEqual([await engine.objects('mirror'), await engine.objects('traceRequest')], [[], []])
    },
  )

for (const [kind, router, options] of [
  ['named', 'site', ['-o', 'org.midonet.router=site']],
  ['private', 'app', ['--ipam-driver', 'midonet']],
] as const)
  scenario(`the load balancer of a ${kind} router works again after down and up`, async (t) => {
    const up = async () => {
      await network('app', '--subnet', '10.5.0.0/24', ...options)
      await webServer('app1', 'app', '--ip', '10.5.0.10')
    }
    await up()
    await cli(
      `load-balancer create name front router ${router}`,
      'load-balancer front create pool name web',
      'load-balancer front pool web create member address 10.5.0.10 protocol-port 80',
      'load-balancer front pool web create vip address 203.0.113.7 protocol-port 80',
    )
    const [vip] = await engine.objects('vip')
    await engine.put([
      'vip',
      { ...vip, id: String(vip?.id), published: [{ hostPort: 8088, port: 80 }] },
    ])
    t.is(await fetchFrom('outside', hostAddress, 8088), 'app1')
    await engine.mustDocker('rm', '-f', 'app1')
    await engine.mustDocker('network', 'rm', 'app')
    t.deepEqual([await engine.objects('network'), await engine.objects('pool')], [[], []])
    await up()
    await eventually(t, () => fetchFrom('outside', hostAddress, 8088, 2), 'app1')
    t.is(await fetchFrom('app1', '203.0.113.7'), 'app1')
    await removeObject('loadBalancer', String(vip?.loadBalancer))
    await engine.mustDocker('rm', '-f', 'app1')
    await engine.mustDocker('network', 'rm', 'app')
    // A router that has outlived its network belongs to the user.
    const routers = await engine.objects('router')
    t.deepEqual(
      routers.map(({ name }) => name),
      kind === 'named' ? ['site'] : [],
    )
    await eventually(t, () => engine.objects('port'), [])
    for (const { id } of routers) await removeObject('router', String(id))
  })

scenario('bandwidth limits apply in each direction, also after a restart', async (t) => {
  const [ingress, egress] = ['org.midonet.ingress-rate', 'org.midonet.egress-rate']
  const size = 1_000_000
  const serve = `head -c ${size} /dev/zero >/www/file; exec httpd -f -p 80 -h /www`
  await network('slow', '--subnet', '10.6.0.0/24', '-o', `${ingress}=8Mbps`)
  for (const [name, option] of [
    ['limited', `${egress}=6mbit`],
    ['free', `${ingress}=unlimited`],
  ]) {
    const attachment = `name=slow,driver-opt=${option}`
    await shell(`docker run -d --name ${name} --network ${attachment} ${image} sh -c '${serve}'`)
  }
  await engine.mustDocker('restart', '-t', '0', 'limited')
  await Promise.all([listening('limited', 80), listening('free', 80)])
  for (const [client, server, kbps] of [
    ['limited', 'free', 8000],
    ['free', 'limited', 6000],
  ] as const) {
    const url = `http://${await engine.address(server, 'slow')}/file`
    const { stdout, stderr } = await engine.exec(
      client,
      'sh',
      '-c',
      `time wget -qO- ${url} | wc -c`,
    )
    t.is(Number(stdout), size)
    // The burst is 300 ms at the rate.
    const leastS = (8 * size) / (1000 * kbps) - 0.35
    const tookS = Number(/real\s+0m ([\d.]+)s/.exec(stderr)?.[1] ?? 60)
    t.true(tookS > leastS && /real/.test(stderr), `${client} from ${server}: ${stderr}`)
  }
  t.is((await engine.objects('qosPolicy')).length, 1)
})
