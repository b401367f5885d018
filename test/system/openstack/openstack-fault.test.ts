import test, { type ExecutionContext } from 'ava'
import { storeAddress } from '../../lab/hosts.ts'
import { Cloud, manual } from '../../lab/openstack/cloud.ts'
import { eventually } from '../../wait.ts'

let cloud: Cloud

test.before(async (t) => {
  t.timeout(25 * 60_000)
  cloud = await Cloud.open(1)
  await cloud.controller.sh(manual('Create networks'))
})

test.after.always(() => cloud?.close())

test.afterEach.always('what was logged', async (t) => {
  if (!t.passed) t.log(await cloud.controller.log(), cloud.host(0).log('node'))
})

const mtuOf = async (network: string) =>
  (await cloud.host(0).objects('bridge')).find(({ id }) => id === network)?.mtu

async function isRepaired(
  t: ExecutionContext,
  network: string,
  mtu: number | undefined,
): Promise<void> {
  await eventually(t, () => mtuOf(network), mtu, 60_000)
}

async function restartApi(): Promise<void> {
  await cloud.controller.sh('systemctl restart neutron-api')
  await cloud.serves('agents')
}

test.serial('requests succeed while the agent is down, and the repair is reported', async (t) => {
  const old = await cloud.create('networks', {})
  await cloud.host(0).stopAgent('KILL')
  const { id } = await cloud.create('networks', { mtu: 1400 })
  const port = await cloud.create('ports', { network_id: id, 'binding:host_id': 'compute0' })
  t.is(port['binding:vif_type'], 'midonet')
  await cloud.call('DELETE', `networks/${old.id}`)
  await cloud.host(0).startAgent()
  await isRepaired(t, id, 1400)
  await isRepaired(t, old.id, undefined)
  t.regex(
    (await cloud.host(0).midonet('status', '--verbose')).stdout,
    /OpenStack object .* was out of sync/,
  )
})

test.serial('a server that is killed between commit and postcommit loses nothing', async (t) => {
  // It waits in the postcommit for an agent that does not answer.
  await cloud.host(0).signalAgent('STOP')
  const query = `mariadb -N neutron -e "select id from networks where name = 'cut'" | grep .`
  const [id] = await Promise.all([
    cloud.controller.sh(
      `for n in $(seq 600); do ${query} && break; sleep 0.05; done; systemctl kill neutron-api`,
    ),
    t.throwsAsync(cloud.create('networks', { name: 'cut', mtu: 1300 })),
  ])
  await cloud.host(0).signalAgent('CONT')
  await Promise.all([isRepaired(t, id.trim(), 1300), restartApi()])
})

test.serial('two servers, each with its worker, change one network at once', async (t) => {
  const url = `http://${storeAddress}:9697`
  await cloud.controller.sh(`printf '[DEFAULT]\\nbind_port = 9697\\nstate_path = /root\\napi_workers = 1\\n' >second.conf
setsid -f sh -c 'echo $$ >/run/second.session; exec neutron-server --config-file /etc/neutron/neutron.conf \
--config-file /etc/neutron/plugins/ml2/ml2_conf.ini --config-file second.conf' >/var/log/second.out 2>&1`)
  await cloud.serves('agents', url)
  const { id } = await cloud.create('networks', {})
  for (let round = 0; round < 10; round++) {
    await Promise.all([
      cloud.update('networks', id, { mtu: 1300 + round }),
      cloud.call('PUT', `networks/${id}`, { network: { mtu: 1400 + round } }, url),
    ])
    t.is(await mtuOf(id), (await cloud.get(`networks/${id}`)).mtu)
  }
  // Only the second server's worker remains.
  await cloud.controller.sh('systemctl kill neutron-rpc-server')
  await cloud.host(0).put(['bridge', { id, adminUp: true, mtu: 999 }])
  await isRepaired(t, id, Number((await cloud.get(`networks/${id}`)).mtu))
  await cloud.controller.sh('systemctl kill second; systemctl restart neutron-rpc-server')
})

test.serial('a restored store receives the changes since its backup', async (t) => {
  const [kept, deleted] = [await cloud.create('networks', {}), await cloud.create('networks', {})]
  const snapshot = cloud.etcd.save()
  await cloud.update('networks', kept.id, { mtu: 1350 })
  await cloud.call('DELETE', `networks/${deleted.id}`)
  const added = await cloud.create('networks', { mtu: 1360 })
  await cloud.etcd.restore(snapshot)
  await eventually(t, () => cloud.etcd.objects().has(`bridge/${added.id}`), true, 90_000)
  await isRepaired(t, kept.id, 1350)
  await isRepaired(t, deleted.id, undefined)
})
