/** The time until a new Neutron port forwards, and the time to synchronize 10,000 ports to an agent. */

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { mmCtl } from '../lab/bundle.ts'
import { Cloud } from '../lab/openstack/cloud.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const [portCount, rounds] = [10_000, 15]

export async function benchOpenStack(): Promise<Row[]> {
  const cloud = await Cloud.open(1)
  try {
    const { id: network_id } = await cloud.create('networks', {})
    const subnet = await cloud.create('subnets', {
      ...{ network_id, cidr: '10.8.0.0/16', ip_version: 4 },
      allocation_pools: [{ start: '10.8.200.0', end: '10.8.254.0' }],
    })
    return [await portBind(cloud, network_id), await fullSync(cloud, network_id, subnet.id)]
  } catch (error) {
    console.error(await cloud.controller.log())
    throw error
  } finally {
    await cloud.close()
  }
}

/** Alternates between synchronized ports and baseline ports, because the machine's speed varies over minutes. */
async function portBind(cloud: Cloud, network: string): Promise<Row> {
  await muteDriver(cloud)
  const [synced, baseline]: [number[], number[]] = [[], []]
  for (let round = 0; round < rounds; round++) {
    baseline.push(await createPort(cloud, network, false))
    synced.push(await createPort(cloud, network, true))
  }
  const [all, own] = [median(synced), median(baseline)]
  console.log(`port-bind: ${all.toFixed()} ms, of which Neutron's own are ${own.toFixed()}`)
  return { name: 'port-bind', unit: 'ms', ours: all - own, peer: null, goal: 300, better: 'lower' }
}

/** Measures from the request for a bound port until it forwards, or for a baseline port until the response. */
async function createPort(cloud: Cloud, network_id: string, isSynced: boolean): Promise<number> {
  const startMs = performance.now()
  const { id } = await cloud.create('ports', {
    ...{ network_id, name: isSynced ? 'synced' : 'baseline' },
    ...{ device_owner: 'compute:nova', 'binding:host_id': 'compute0' },
  })
  if (isSynced) await plug(cloud, id)
  const tookMs = performance.now() - startMs
  // Neutron's remaining work for this port must not slow down the next one.
  if (isSynced) await cloud.becomes(`ports/${id}`, 'ACTIVE')
  await cloud.call('DELETE', `ports/${id}`)
  if (isSynced) await cloud.host(0).run('ip', 'link', 'delete', tapOf(id))
  return tookMs
}

const tapOf = (port: string) => `tap${port.slice(0, 11)}`

/** Does what Nova and libvirt do, and returns when the datapath has the port. */
async function plug(cloud: Cloud, port: string): Promise<void> {
  const tap = tapOf(port)
  const make = `ip tuntap add ${tap} mode tap; ip link set ${tap} up`
  // The environment is cleared as under sudo. NODE_EXTRA_CA_CERTS would triple the startup time of Node.js.
  const script = `${make}; env -i ${process.execPath} ${mmCtl} --bind-port ${port} ${tap}; ${make}`
  assert.equal((await cloud.host(0).run('sh', '-ec', script)).stderr, '')
  const deadline = performance.now() + 10_000
  while (!(await cloud.host(0).objects('portActive')).some(({ id }) => id === port)) {
    assert(performance.now() < deadline, 'the port is active')
    await sleep(5)
  }
}

/** Measures a full synchronization from Neutron's database to a three-member etcd, then deletes the ports. */
async function fullSync(cloud: Cloud, network: string, subnet: string): Promise<Row> {
  const group = await cloud.named('security-groups', 'default')
  const said = await cloud.controller.sh(`systemctl kill neutron-rpc-server
python3 /project/test/openstack/fill.py ${network} ${subnet} ${group.id} ${portCount}
python3 /project/test/openstack/full_sync.py
mariadb neutron -e 'delete from standardattributes where id > 1000000'`)
  const [ours = Number.NaN, reading] = said.split(' ').map(Number)
  assert.equal(Object((await cloud.host(0).status()).store).objects.dhcpHost, portCount)
  console.log(
    `full-sync: ${ours.toFixed(1)} s, of which Neutron reads its ports for ${reading?.toFixed(1)}`,
  )
  return { name: 'full-sync', unit: 's', ours, peer: null, goal: 10, better: 'lower' }
}

/** Patches the driver to bind ports named `baseline` without notifying an agent, which yields Neutron's baseline. */
async function muteDriver(cloud: Cloud): Promise<void> {
  await cloud.controller.sh(`cd /usr/lib/python3/dist-packages/midonet_openstack/neutron
sed -i "/def _notify_port/a\\        if context.current['name'] == 'baseline': return" mechanism.py
grep -q baseline mechanism.py
systemctl restart neutron-api`)
  await cloud.serves('agents')
}
