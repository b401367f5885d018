/** Octavia's options take effect or are rejected, and the reported status is true. */
import test from 'ava'
import { Cloud, manual, type Resource } from '../../lab/openstack/cloud.ts'
import { type Machine, Station, startMachines } from '../../lab/openstack/machine.ts'
import { enumerate, support } from '../../lab/openstack/support.ts'
import { eventually } from '../../wait.ts'

const wan = new Station('wan')
let cloud: Cloud
let [server, client] = [] as Machine[]
const subnets = { public: '', inner: '', inner6: '', apart: '' }

test.before(async (t) => {
  t.timeout(25 * 60_000)
  cloud = await Cloud.open(1)
  await cloud.controller.sh(manual('Create networks'))
  await cloud.addOctavia()
  const slaac = {
    cidr: 'fd00:2::/64',
    gateway_ip: 'fd00:2::1',
    ipv6_ra_mode: 'slaac',
    ipv6_address_mode: 'slaac',
  }
  const edge = await cloud.named('routers', 'edge')
  const inner = await cloud.createNetwork([{ cidr: '10.2.0.0/24' }, slaac], {}, edge.id)
  const apart = await cloud.createNetwork([{ cidr: '10.3.0.0/24' }])
  Object.assign(subnets, {
    public: (await cloud.named('subnets', 'public')).id,
    ...{ inner: inner.subnets[0], inner6: inner.subnets[1], apart: apart.subnets[0] },
  })
  const port = { network_id: inner.id, port_security_enabled: false, security_groups: [] }
  ;[server, client] = await startMachines(
    cloud,
    { name: 'server', ...port },
    { name: 'client', ...port },
  )
  for (const vm of [server, client]) await vm?.lease()
  await server?.serve(7000)
})

test.after.always(async () => {
  for (const station of [wan, server, client]) station?.close()
  await cloud?.close()
})

test.afterEach.always('what was logged', async (t) => {
  if (!t.passed) t.log(await cloud.controller.log(), await problems())
})

const problems = async () => JSON.stringify((await cloud.host(0).status()).problems)
const pathOf = ({ id }: Resource) => `lbaas/loadbalancers/${id}`
const settle = (balancer: Resource) =>
  cloud.becomes(pathOf(balancer), 'ACTIVE', 'provisioning_status')

function addressOf(vm: Machine | undefined, subnet: string): string {
  const addresses = vm?.port.fixed_ips as { subnet_id: string; ip_address: string }[]
  return addresses.find(({ subnet_id: id }) => id === subnet)?.ip_address ?? ''
}

/** Creates a load balancer for TCP port 80 with an empty pool. */
async function createBalancer(vip_subnet_id: string, more: object = {}) {
  const balancer = await cloud.create('lbaas/loadbalancers', { vip_subnet_id, ...more })
  const add = async (collection: string, fields: object) => {
    await settle(balancer)
    return `lbaas/${collection}/${(await cloud.create(`lbaas/${collection}`, fields)).id}`
  }
  const idOf = (path: string) => path.replace(/.*\//, '')
  const common = { loadbalancer_id: balancer.id, protocol: 'TCP' }
  const listener = await add('listeners', { ...common, protocol_port: 80 })
  const algorithm = { lb_algorithm: 'SOURCE_IP_PORT', listener_id: idOf(listener) }
  const pool_id = idOf(await add('pools', { ...common, ...algorithm }))
  const addMember = (address: string, subnet_id: string, protocol_port = 7000) =>
    add(`pools/${pool_id}/members`, { address, subnet_id, protocol_port })
  const addMonitor = () =>
    add('healthmonitors', { pool_id, type: 'TCP', delay: 1, timeout: 1, max_retries: 2 })
  return { balancer, vip: String(balancer.vip_address), pool_id, add, addMember, addMonitor }
}

const operates = (path: string, status: string) => cloud.becomes(path, status, 'operating_status')

/** A valid value for each rejected attribute that needs no other service, such as Barbican. */
const samples: Record<string, Record<string, unknown>> = {
  listeners: {
    ...{ allowed_cidrs: ['10.0.0.0/8'], connection_limit: 10, timeout_client_data: 7 },
    ...{ timeout_member_connect: 7, timeout_member_data: 7, timeout_tcp_inspect: 7 },
    ...{ tls_ciphers: 'AES256-SHA', tls_versions: ['TLSv1.3'], alpn_protocols: ['h2'] },
  },
  pools: { tls_enabled: true, tls_ciphers: 'AES256-SHA' },
  members: { backup: true, monitor_address: '10.2.0.9', monitor_port: 9 },
}

test.serial('every attribute is classified, and the rejected ones are rejected', async (t) => {
  const { all, unclassified } = await enumerate(cloud.controller, 'octavia')
  t.deepEqual(unclassified, [])
  t.true(all.has('members.subnet_id'))
  const { balancer, pool_id, add } = await createBalancer(subnets.inner)
  const own = { loadbalancer_id: balancer.id, protocol: 'TCP' }
  const requests: Record<string, readonly [collection: string, fields: object]> = {
    listeners: ['listeners', { ...own, protocol_port: 81 }],
    pools: ['pools', { ...own, lb_algorithm: 'SOURCE_IP_PORT' }],
    members: [`pools/${pool_id}/members`, { address: '10.2.0.9', protocol_port: 9 }],
  }
  for (const [resource, values] of Object.entries(samples)) {
    const [collection = '', fields] = requests[resource] ?? []
    for (const [name, value] of Object.entries(values)) {
      t.true(support.octavia[resource]?.rejected?.includes(name), name)
      const request = add(collection, { ...fields, [name]: value })
      await t.throwsAsync(request, { message: /: 501 .*midonet/ }, name)
    }
    // Octavia's own defaults for these attributes are accepted.
    await add(collection, { ...fields })
  }
})

test.serial(
  'a public VIP reaches private members, and an unreachable member is ERROR',
  async (t) => {
    const { balancer, vip, addMember, addMonitor } = await createBalancer(subnets.public)
    const member = await addMember(addressOf(server, subnets.inner), subnets.inner)
    await settle(balancer)
    t.is(await wan.seenBy(vip, 80), '203.0.113.1')
    await operates(member, 'NO_MONITOR')
    await addMonitor()
    await operates(member, 'ONLINE')
    const apart = await addMember('10.3.0.9', subnets.apart)
    await operates(apart, 'ERROR')
    await operates(pathOf(balancer), 'DEGRADED')
    t.regex(await problems(), /member 10\.3\.0\.9 is unreachable/)
    for (let times = 0; times < 6; times++) t.is(await wan.seenBy(vip, 80), '203.0.113.1')
    await cloud.call('DELETE', apart)
  },
)

test.serial('an IPv6 VIP balances over the healthy IPv6 members', async (t) => {
  const { balancer, vip, addMember, addMonitor } = await createBalancer(subnets.inner6)
  const address = addressOf(server, subnets.inner6)
  const [alive, dead] = [
    await addMember(address, subnets.inner6),
    await addMember(address, subnets.inner6, 7001),
  ]
  await addMonitor()
  await operates(dead, 'ERROR')
  await operates(alive, 'ONLINE')
  await operates(pathOf(balancer), 'DEGRADED')
  // The client is on the members' subnet, so they see the router.
  for (let times = 0; times < 6; times++) t.is(await client?.seenBy(vip, 80), 'fd00:2::1')
})

test.serial(
  'each address of a dual-stack load balancer uses the members of its family',
  async (t) => {
    const additional_vips = [{ subnet_id: subnets.inner6 }]
    const { balancer, vip, addMember } = await createBalancer(subnets.inner, { additional_vips })
    for (const subnet of [subnets.inner, subnets.inner6])
      await addMember(addressOf(server, subnet), subnet)
    await settle(balancer)
    const [{ ip_address: vip6 }] = Object((await cloud.get(pathOf(balancer))).additional_vips)
    for (let times = 0; times < 4; times++) {
      t.is(await client?.seenBy(vip, 80), '10.2.0.1')
      t.is(await client?.seenBy(vip6, 80), 'fd00:2::1')
    }
  },
)

test.serial('a load balancer that cannot be deleted does not stall the others', async (t) => {
  const [stuck, other] = [await createBalancer(subnets.inner), await createBalancer(subnets.inner)]
  // Neutron refuses to delete the parent port of a trunk.
  const trunk = await cloud.create('trunks', { port_id: stuck.balancer.vip_port_id })
  await settle(stuck.balancer)
  await cloud.call('DELETE', `${pathOf(stuck.balancer)}?cascade=true`)
  await other.addMember(addressOf(server, subnets.inner), subnets.inner)
  await settle(other.balancer)
  t.is(await client?.seenBy(other.vip, 80), '10.2.0.1')
  await cloud.becomes(pathOf(stuck.balancer), 'ERROR', 'provisioning_status')
  await cloud.call('DELETE', `trunks/${trunk.id}`)
  await cloud.call('DELETE', `${pathOf(stuck.balancer)}?cascade=true`)
  await eventually(t, () => cloud.list(`lbaas/loadbalancers?id=${stuck.balancer.id}`), [], 60_000)
})

test.serial('of two controllers, the second acts only after the first has stopped', async (t) => {
  const { balancer, addMember } = await createBalancer(subnets.inner)
  await settle(balancer)
  const holder = async () => (await cloud.host(0).objects('workerLease'))[0]?.holder
  const first = await holder()
  const sockets = ['status', 'stats', 'get'].map((name) => `${name}_socket_path = /run/b-${name}`)
  await cloud.controller.sh(`printf '[driver_agent]\\n${sockets.join('\\n')}\\n' >b.conf
setsid -f octavia-driver-agent --config-file /etc/octavia/octavia.conf --config-file b.conf >/var/log/b.out 2>&1
timeout 120 sh -c 'until [ -e /run/b-status ]; do sleep 0.5; done'`)
  const signal = (name: string) =>
    cloud.controller.sh(`pkill -${name} --session $(cat /run/octavia-driver-agent.session)`)
  await addMember('10.2.0.7', subnets.inner)
  await settle(balancer)
  t.is(await holder(), first)
  await signal('STOP')
  const member = await addMember('10.2.0.8', subnets.inner)
  await settle(balancer)
  t.not(await holder(), first)
  await cloud.call('DELETE', member)
  await signal('CONT')
  await settle(balancer)
  await t.throwsAsync(cloud.get(member), { message: /: 404 / })
  t.not(await holder(), first)
})
