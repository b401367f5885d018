/** The DNS forwarder in the managed plugin, which cannot read the settings of dockerd. */
import test from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { createUpstream, problemCodes, resolves, useUpstream } from '../../lab/docker/daemon-dns.ts'
import { enablePlugin, pluginName, startPlugin } from '../../lab/docker/plugin-machine.ts'
import { Engine } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

test('the plugin reports that it needs its setting, and then forwards', async (t) => {
  const upstream = createUpstream()
  const engine = await Engine.startBare(['--dns', dnsProxyAddress])
  t.teardown(async () => {
    if (!t.passed) t.log(engine.log('dockerd'))
    upstream.close()
    await engine.close()
  })
  await useUpstream(engine, upstream)
  await startPlugin(engine, builtPlugin())
  await engine.sleeper('app', 'bridge')
  await eventually(t, () => problemCodes(engine), ['dns-forwarder-off'])
  await engine.mustDocker('plugin', 'disable', '--force', pluginName)
  await engine.mustDocker('plugin', 'set', pluginName, 'MIDONET_DNS_FORWARDER=on')
  await enablePlugin(engine)
  t.true(await resolves(engine, 'app'))
  await eventually(t, () => problemCodes(engine), [])
  const list = 'org.midonet.egress=listed.example.test:80'
  await engine.mustDocker('network', 'create', '-d', 'midonet', '-o', list, 'net')
  await engine.sleeper('job', 'net', '--label=org.midonet.unfiltered=bridge')
  t.true(await resolves(engine, 'job', 'listed.example.test'))
  t.false(await resolves(engine, 'job'))
  await engine.mustDocker('network', 'connect', 'bridge', 'job')
  // Without its route to the proxy, a query takes the bridge.
  await engine.sh(`nsenter -t ${await engine.pidOf('job')} -n ip route delete ${dnsProxyAddress}`)
  const { stdout } = await engine.exec(
    'job',
    'nslookup',
    '-type=a',
    'other.example.test',
    dnsProxyAddress,
  )
  t.regex(stdout, /REFUSED/)
})
