/** Containers that are reconnected without their endpoint options, or that have them on another driver's network. */
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { cli, engine, network, withSetup } from '../../lab/docker/shared-engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => void (await network('shop')))
const codes = async () => (await engine.status()).problemDetails?.map(({ code }) => code) ?? []

async function reconnect(container: string, ...options: string[]): Promise<void> {
  await engine.mustDocker('network', 'disconnect', 'shop', container)
  await engine.mustDocker('network', 'connect', ...options, 'shop', container)
}

scenario('a list stays until the user sets any', async (t) => {
  await engine.sleeper('peer', 'shop')
  await engine.sleeper('app', withPolicy('shop', { egress: 'none' }), ...proxyDns)
  const peer = await engine.address('peer', 'shop')
  await reconnect('app')
  t.true(await engine.isBlocked('app', peer))
  t.regex((await engine.midonet('status')).stdout, /app joined shop without org.midonet.egress/)
  await reconnect('app', '--driver-opt', 'org.midonet.egress=any')
  t.true(await engine.reaches('app', peer))
})

scenario('security groups and limits are restored, or the container does not start', async (t) => {
  await cli('chain create name closed')
  await engine.sleeper('peer', 'shop')
  await engine.sleeper(
    'app',
    withPolicy('shop', { 'security-groups': 'closed', 'egress-rate': '1mbit' }),
  )
  await reconnect('app')
  t.true(await engine.isBlocked('peer', await engine.address('app', 'shop')))
  t.like(await engine.objects('qosPolicy'), [{ bandwidth: { kbps: 1_000 } }])
  await engine.mustDocker('stop', '-t', '0', 'app')
  await eventually(t, async () => (await engine.objects('endpoint')).length, 1)
  await cli('chain closed delete')
  const { stderr } = await engine.docker('start', 'app')
  t.regex(stderr, /cannot be restored \(security group closed does not exist.*--force-recreate/)
})

scenario('a list on a network of another driver is a problem', async (t) => {
  await engine.mustDocker('network', 'create', 'forgotten')
  await engine.sleeper('app', withPolicy('forgotten', { egress: 'none' }))
  await eventually(t, codes, ['interface-closed', 'options-ignored'])
  await engine.mustDocker('rm', '-f', 'app')
  await eventually(t, codes, [])
})

scenario('a service that has lost its alias is a problem', async (t) => {
  const labels = ['project=shop', 'service=web', 'oneoff=False', 'config-hash=1'].flatMap(
    (label) => ['--label', `com.docker.compose.${label}`],
  )
  await engine.sleeper('app', `${withPolicy('shop', { ingress: 'none' })},alias=web`, ...labels)
  t.deepEqual(await codes(), [])
  await reconnect('app')
  await eventually(t, codes, ['service-name-lost'])
  await reconnect('app', '--alias', 'web')
  await eventually(t, codes, [])
  await reconnect('app')
  await eventually(t, codes, ['service-name-lost'])
  // With `use_service_name_alias: false`, Compose gives only this alias.
  await reconnect('app', '--alias', 'app')
  await eventually(t, codes, [])
})
