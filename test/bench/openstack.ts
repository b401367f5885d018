/** How soon a new port of Neutron's forwards, and how long an agent takes to be told ten thousand. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { eventually } from '../system/lab/hosts.ts'
import { Cloud } from '../system/lab/openstack/cloud.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const [portCount, rounds] = [10_000, 15]
const mmCtl = new URL('../../cli/mm-ctl.js', import.meta.url).pathname

export async function benchOpenStack(): Promise<Row[]> {
  const cloud = await Cloud.open(1)
  try {
    const { id: network_id } = await cloud.create('networks', {})
    const subnet = await cloud.create('subnets', {
      ...{ network_id, cidr: '10.8.0.0/16', ip_version: 4 },
      allocation_pools: [{ start: '10.8.200.0', end: '10.8.254.0' }],
    })
    const ours = await createPorts(cloud, network_id, (id) => plug(cloud, id))
    const synced = await fullSync(cloud, network_id, subnet.id)
    await muteDriver(cloud)
    const own = await createPorts(cloud, network_id, async () => {})
    console.log(`port-bind: ${ours.toFixed()} ms, of which Neutron's own are ${own.toFixed()}`)
    return [
      { name: 'port-bind', unit: 'ms', ours: ours - own, peer: null, goal: 300, better: 'lower' },
      synced,
    ]
  } catch (error) {
    console.error(await cloud.controller.log())
    throw error
  } finally {
    await cloud.close()
  }
}

/** Milliseconds from the request for a bound port to the end of `then`. */
async function createPorts(
  cloud: Cloud,
  network_id: string,
  then: (port: string) => Promise<void>,
): Promise<number> {
  const times: number[] = []
  for (let round = 0; round < rounds; round++) {
    const startMs = performance.now()
    const { id } = await cloud.create('ports', {
      network_id,
      device_owner: 'compute:nova',
      'binding:host_id': 'compute0',
    })
    await then(id)
    times.push(performance.now() - startMs)
    await cloud.call('DELETE', `ports/${id}`)
    await cloud.host(0).run('ip', 'link', 'delete', tapOf(id))
  }
  return median(times)
}

const tapOf = (port: string) => `tap${port.slice(0, 11)}`

/** What nova and then libvirt do. It returns when the datapath has the port. */
async function plug(cloud: Cloud, port: string): Promise<void> {
  const tap = tapOf(port)
  const make = `ip tuntap add ${tap} mode tap; ip link set ${tap} up`
  // As by sudo. A caller's NODE_EXTRA_CA_CERTS would triple the time that Node.js takes to start.
  const script = `${make}; env -i ${process.execPath} ${mmCtl} --bind-port ${port} ${tap}; ${make}`
  assert.equal((await cloud.host(0).run('sh', '-ec', script)).stderr, '')
  const deadline = performance.now() + 10_000
  while (!(await cloud.host(0).objects('portActive')).some(({ id }) => id === port)) {
    assert(performance.now() < deadline, 'the port is active')
    await sleep(5)
  }
}

/** From Neutron's database into an etcd of three members. The ports are taken out of Neutron again. */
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

/** Neutron's own time is that with a driver which binds, and tells nobody. */
async function muteDriver(cloud: Cloud): Promise<void> {
  await cloud.controller.sh(`echo 'tell = lambda *_: None' >>/usr/lib/python3/dist-packages/midonet_openstack/neutron/changes.py
systemctl restart neutron-api`)
  await eventually(() => cloud.list('agents').then(Boolean, () => false), 120_000)
}
