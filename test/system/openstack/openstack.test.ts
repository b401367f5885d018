import { randomUUID } from 'node:crypto'
import test, { type ExecutionContext } from 'ava'
import { fixture } from '../../fixture.ts'
import { cli, mmCtl } from '../../lab/bundle.ts'
import { image } from '../../lab/engine.ts'
import { startRouter } from '../../lab/gateway/bgp-world.ts'
import { Cloud, manual, type Resource } from '../../lab/openstack/cloud.ts'
import { suite } from '../../lab/openstack/controller.ts'
import { Machine, nova, Station } from '../../lab/openstack/machine.ts'
import { eventually } from '../../wait.ts'

const wan = new Station('wan')
let cloud: Cloud
let one: Machine
let two: Machine
let three: Machine
const ids = { public: '', red: '', blue: '', edge: '', group: '', floating: '' }

test.before(async (t) => {
  t.timeout(25 * 60_000)
  cloud = await Cloud.open()
  cloud.waitsForHosts = true
  await cloud.controller.sh(manual('Create networks'))
  ids.public = (await cloud.named('networks', 'public')).id
  ids.red = (await cloud.named('networks', 'red')).id
  ids.edge = (await cloud.named('routers', 'edge')).id
  const external_fixed_ips = [{ ip_address: '203.0.113.2' }]
  await cloud.update('routers', ids.edge, {
    external_gateway_info: { network_id: ids.public, external_fixed_ips },
  })
  ids.blue = (await cloud.create('networks', { name: 'blue' })).id
  const slaac = { ipv6_ra_mode: 'slaac', ipv6_address_mode: 'slaac' }
  for (const fields of [
    { cidr: '10.2.0.0/24', ip_version: 4 },
    { cidr: 'fd00:2::/64', ip_version: 6, ...slaac },
  ]) {
    const { id } = await cloud.create('subnets', { network_id: ids.blue, ...fields })
    await cloud.call('PUT', `routers/${ids.edge}/add_router_interface`, { subnet_id: id })
  }
  ids.group = String((await createPort('three', ids.blue, '10.2.0.13')).security_groups)
  one = await schedule('one', 0)
  two = await schedule('two', 1)
  three = await schedule('three', 1)
  for (const station of [wan, one, two, three]) await station.serve(7000)
})

test.after.always(async () => {
  for (const station of [wan, one, two, three]) station?.close()
  await cloud?.close()
})

test.afterEach.always('what was logged', async (t) => {
  if (!t.passed)
    t.log(await cloud.controller.log(), cloud.host(0).log('node'), cloud.host(1).log('node'))
})

function createPort(name: string, network_id: string, ip_address: string): Promise<Resource> {
  return cloud.create('ports', { name, network_id, fixed_ips: [{ ip_address }] })
}

/** Makes Nova's requests to Neutron for a new VM. */
async function schedule(name: string, host: number): Promise<Machine> {
  const { id } = await cloud.named('ports', name)
  const device = { device_id: randomUUID(), device_owner: 'compute:nova' }
  return new Machine(
    await cloud.update('ports', id, { ...device, 'binding:host_id': `compute${host}.example` }),
  )
}

function allow(fields: object, security_group_id = ids.group): Promise<Resource> {
  return cloud.create('security-group-rules', {
    security_group_id,
    direction: 'ingress',
    ...fields,
  })
}

function createFloating(floating_ip_address: string, port_id?: unknown): Promise<Resource> {
  return cloud.create('floatingips', {
    floating_network_id: ids.public,
    floating_ip_address,
    port_id,
  })
}

async function hostOf(port: string, asked = cloud.host(0)): Promise<unknown> {
  const binding = (await asked.objects('binding')).find(({ id }) => id === port)
  return (await asked.objects('host')).find(({ id }) => id === binding?.host)?.name
}

/** nova plugs the three machines, and they start. Returns nova's log. */
const plug = fixture(async () => {
  const log =
    (await nova(cloud, 0, 'plug', one.port)) + (await nova(cloud, 1, 'plug', two.port, three.port))
  await Promise.all([
    one.runOn(cloud.host(0)),
    two.runOn(cloud.host(1)),
    three.runOn(cloud.host(1)),
  ])
  for (const { port } of [one, two, three]) await cloud.becomes(`ports/${port.id}`, 'ACTIVE')
  return log
})

/** The machines are plugged and have their DHCP leases. Returns the addresses of each. */
const boot = fixture(async () => {
  await plug()
  return [await one.lease(), await two.lease(), await three.lease()] as const
})

/** The first machine has the floating IP 203.0.113.11. */
const addFloating = fixture(async () => {
  await boot()
  ids.floating = (await createFloating('203.0.113.11', one.port.id)).id
  await cloud.becomes(`floatingips/${ids.floating}`, 'ACTIVE')
})

/** Besides, the machines' group accepts ICMP and the ports 7000 to 7010 from anywhere. */
const expose = fixture(async () => {
  await addFloating()
  await allow({ protocol: 'icmp' })
  for (const protocol of ['tcp', 'udp'])
    await allow({ protocol, port_range_min: 7000, port_range_max: 7010 })
})

test.serial('a port is ACTIVE, and Nova is notified, only after it is plugged', async (t) => {
  t.like(await cloud.get(`ports/${one.port.id}`), { status: 'DOWN', 'binding:vif_type': 'midonet' })
  t.notRegex(cloud.services.events.join(), /vif-plugged/)
  t.notRegex(await plug(), /ERROR/)
  await eventually(
    t,
    () => cloud.services.events,
    (events) => events.includes(`network-vif-plugged ${one.port.id}`),
  )
  t.deepEqual(await cloud.list(`ports?device_id=${ids.edge}&status=DOWN`), [])
  t.regex((await cloud.host(0).run('ip', 'link', 'show', one.tap)).stdout, /mtu 1450/)
  const unbound = await cloud.create('ports', {
    network_id: ids.red,
    fixed_ips: [],
    'binding:host_id': 'without-agent',
  })
  t.is(unbound['binding:vif_type'], 'binding_failed')
})

test.serial('machines get their addresses, and reach each other and the outside', async (t) => {
  const [first, second, third] = await boot()
  t.regex(first, /mtu 1450.*inet 10\.1\.0\.11\/24/s)
  t.regex(second, /inet 10\.1\.0\.12\/24/)
  t.regex(third, /inet 10\.2\.0\.13\/24/)
  t.true(await two.reaches('10.1.0.11'))
  t.is(await one.seenBy('10.2.0.13', 7000, 'tcp', 1_000_000), '10.1.0.11')
  for (const machine of [one, three])
    t.is(await machine.seenBy('203.0.113.1', 7000, 'tcp', 100_000), '203.0.113.2')
  // The machine's IPv6 address comes with a router advertisement, which it asks for on its own.
  await eventually(t, () => three.reaches('fd00:2::', 1), true)
  t.regex(await three.sh('ip -6 route'), /^default via fe80/m)
  t.regex((await cloud.host(0).midonet('trace', '10.1.0.12', '10.1.0.11')).stdout, /^.* can reach /)
})

test.serial('metadata is that of the requesting VM, regardless of its headers', async (t) => {
  await boot()
  const ask = `busybox wget -qO- --header 'X-Instance-ID: ${two.port.device_id}' http://169.254.169.254/latest/meta-data/instance-id`
  t.is(await one.sh(`timeout 20 ${ask}`), `${one.port.device_id} admin 10.1.0.11`)
  t.is(await three.sh(`timeout 20 ${ask}`), `${three.port.device_id} admin 10.2.0.13`)
})

test.serial(
  'a floating IP is closed until a rule opens it, and works from inside, too',
  async (t) => {
    await addFloating()
    t.true(await wan.isBlocked('203.0.113.11'))
    await expose()
    t.true(await wan.reaches('203.0.113.11'))
    t.is(await wan.seenBy('203.0.113.11', 7000, 'tcp', 1_000_000), '203.0.113.1')
    t.is(await one.seenBy('203.0.113.1', 7000), '203.0.113.11')
    t.is(await two.seenBy('203.0.113.11', 7000), '203.0.113.2')
    t.is(await one.seenBy('203.0.113.11', 7000), '203.0.113.11')
    // The kernel takes the ICMP error only if it quotes the floating IP.
    t.regex(
      await wan.sh(
        "timeout 5 bash --norc -c 'exec 3<>/dev/udp/203.0.113.11/7001; echo >&3; cat <&3'",
      ),
      /refused/,
    )
  },
)

test.serial('ports and ranges of a floating IP are forwarded', async (t) => {
  await expose()
  const path = `floatingips/${(await createFloating('203.0.113.20')).id}/port_forwardings`
  const to = { internal_port_id: two.port.id, internal_ip_address: '10.1.0.12' }
  const { id } = await cloud.create(path, {
    ...to,
    protocol: 'tcp',
    external_port: 80,
    internal_port: 7000,
  })
  await cloud.create(path, {
    ...to,
    protocol: 'udp',
    external_port_range: '50:52',
    internal_port_range: '6999:7001',
  })
  t.is(await wan.seenBy('203.0.113.20', 80), '203.0.113.1')
  t.is(await wan.seenBy('203.0.113.20', 51, 'udp'), '203.0.113.1')
  t.is(await three.seenBy('203.0.113.20', 80), '203.0.113.2')
  await cloud.call('DELETE', `${path}/${id}`)
  t.regex(await wan.seenBy('203.0.113.20', 80), /ECONNREFUSED/)
})

test.serial(
  'an address pair lets a VM use another MAC and IP address, also as a next hop',
  async (t) => {
    await boot()
    await createPort('reserved', ids.red, '10.1.0.50')
    await two.sh(`ip link add virtual link eth0 address 00:00:5e:00:01:07 up type macvlan
ip address add 10.1.0.50/32 dev virtual; ip address add 10.9.0.1/32 dev lo
ip rule add from 10.1.0.50 table 7; ip route add 10.1.0.0/24 dev virtual table 7
sysctl -q net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2`)
    t.true(await one.isBlocked('10.1.0.50'))
    const pairs = [
      { ip_address: '10.1.0.50', mac_address: '00:00:5E:00:01:07' },
      { ip_address: '10.9.0.0/16' },
    ]
    await cloud.update('ports', two.port.id, { allowed_address_pairs: pairs })
    await cloud.update('routers', ids.edge, {
      routes: [{ destination: '10.9.0.0/16', nexthop: '10.1.0.12' }],
    })
    t.true(await one.reaches('10.1.0.50'))
    t.regex(await one.sh('ip neighbor show 10.1.0.50'), /00:00:5e:00:01:07/)
    t.true(await three.reaches('10.9.0.1'))
  },
)

test.serial(
  'a stateless group accepts replies only by a rule, here for an address group',
  async (t) => {
    await expose()
    const { id } = await cloud.create('security-groups', { name: 'stateless', stateful: false })
    await cloud.update('ports', three.port.id, { security_groups: [id] })
    t.teardown(async () => {
      await cloud.update('ports', three.port.id, { security_groups: [ids.group] })
    })
    t.true(await three.isBlocked('10.1.0.11'), 'a reply passed without a rule')
    const friends = await cloud.create('address-groups', { addresses: ['10.1.0.11/32'] })
    await allow({ remote_address_group_id: friends.id }, id)
    t.true(await three.reaches('10.1.0.11'), 'the reply from the address group was lost')
    t.true(await three.isBlocked('10.1.0.12'), 'a reply from outside the address group passed')
  },
)

test.serial('without SNAT the outside sees, and reaches, the addresses inside', async (t) => {
  await expose()
  const snat = (enable_snat: boolean) =>
    cloud.update('routers', ids.edge, {
      external_gateway_info: { network_id: ids.public, enable_snat },
    })
  await wan.sh('ip route add 10.2.0.0/24 via 203.0.113.2')
  t.true(await wan.isBlocked('10.2.0.13'))
  await snat(false)
  t.true(await wan.reaches('10.2.0.13'))
  t.is(await three.seenBy('203.0.113.1', 7000), '10.2.0.13')
  await snat(true)
})

test.serial('a subport has its own DHCP, and reaches a VLAN of the physical network', async (t) => {
  await expose()
  const provider = {
    'provider:network_type': 'vlan',
    'provider:physical_network': 'external',
    'provider:segmentation_id': 40,
  }
  const network = await cloud.create('networks', { ...provider, mtu: 1400 })
  await cloud.create('subnets', { network_id: network.id, cidr: '10.40.0.0/24', ip_version: 4 })
  const subport = await createPort('subport', network.id, '10.40.0.5')
  const sub_ports = [{ port_id: subport.id, segmentation_type: 'vlan', segmentation_id: 7 }]
  const trunk = await cloud.create('trunks', { port_id: three.port.id, sub_ports })
  await cloud.becomes(`trunks/${trunk.id}`, 'ACTIVE')
  await cloud.becomes(`ports/${subport.id}`, 'ACTIVE')
  await wan.addVlan(40, '02:00:00:00:00:40')
  await wan.sh('ip address add 10.40.0.1/24 dev v40')
  await three.addVlan(7, String(subport.mac_address))
  t.regex(await three.lease('v7'), /inet 10\.40\.0\.5/)
  t.is(await three.seenBy('10.40.0.1', 7000), '10.40.0.5')
  t.is(await three.seenBy('10.1.0.11', 7000), '10.2.0.13')
  await cloud.call('DELETE', `trunks/${trunk.id}`)
  t.true(await three.isBlocked('10.40.0.1'))
  // With its default route, which the kernel would take at times.
  await three.sh('ip link delete v7')
})

test.serial(
  'a QoS policy limits the egress of a VM, and an unsupported rule is rejected',
  async (t) => {
    await boot()
    const burst = async () =>
      Number(
        /(\d+) packets received/.exec(
          await two.sh('busybox ping -q -c 100 -i 0.005 -W 2 -s 1400 10.1.0.11'),
        )?.[1],
      )
    t.true((await burst()) > 90)
    const { id } = await cloud.create('qos/policies', { name: 'slow' })
    await cloud.update('ports', two.port.id, { qos_policy_id: id })
    const rules = `qos/policies/${id}/bandwidth_limit_rules`
    await cloud.create(rules, { max_kbps: 50, max_burst_kbps: 100 })
    await eventually(t, burst, (received) => received > 0 && received < 50)
    await t.throwsAsync(cloud.create(rules, { max_kbps: 50, direction: 'ingress' }), {
      message: /not supported/,
    })
    await cloud.update('ports', two.port.id, { qos_policy_id: null })
  },
)

test.serial(
  'when its cable is pulled, another gateway host takes the physical network',
  async (t) => {
    await expose()
    const before = await hostOf('physical-external')
    await wan.sh(`ip link set ${before} down`)
    await eventually(t, () => wan.reaches('203.0.113.11', 1), true)
    t.not(await hostOf('physical-external'), before)
    t.is(await three.seenBy('203.0.113.1', 7000), '203.0.113.2')
    await wan.sh(`ip link set ${before} up`)
  },
)

test.serial('a floating IP that moves to another router is announced', async (t) => {
  await expose()
  // An announcement only updates a neighbour entry that exists.
  await eventually(t, () => wan.reaches('203.0.113.11', 1), true)
  const known = () => wan.sh('ip neighbor show 203.0.113.11')
  const external_gateway_info = {
    network_id: ids.public,
    external_fixed_ips: [{ ip_address: '203.0.113.3' }],
  }
  const router = await cloud.create('routers', { external_gateway_info })
  const [gateway] = await cloud.list(`ports?device_id=${router.id}`)
  const network = await cloud.create('networks', {})
  const subnet = await cloud.create('subnets', {
    network_id: network.id,
    cidr: '10.1.0.0/24',
    ip_version: 4,
  })
  await cloud.call('PUT', `routers/${router.id}/add_router_interface`, { subnet_id: subnet.id })
  await cloud.update('floatingips', ids.floating, {
    port_id: (await createPort('far', network.id, '10.1.0.99')).id,
  })
  await eventually(t, known, new RegExp(String(gateway?.mac_address)))
  await cloud.update('floatingips', ids.floating, { port_id: one.port.id })
  await eventually(t, () => wan.reaches('203.0.113.11', 1), true)
})

test.serial('a floating IP of an external network is reached by BGP', async (t) => {
  await expose()
  const host = cloud.host(0)
  const sh = async (script: string) => {
    const midonet = `midonet() { ${process.execPath} ${cli} "$@"; }`
    const { stdout, stderr } = await host.run('sh', '-c', `${midonet}; ${script}`)
    return `${stdout}${stderr}`
  }
  const { id: network_id } = await cloud.create('networks', { 'router:external': true })
  await cloud.create('subnets', { network_id, cidr: '198.51.100.0/24', ip_version: 4 })
  const router = await cloud.create('routers', { external_gateway_info: { network_id } })
  const inner = await createPort('inner', ids.blue, '10.2.0.254')
  await cloud.call('PUT', `routers/${router.id}/add_router_interface`, { port_id: inner.id })
  const floating = await cloud.create('floatingips', {
    floating_network_id: network_id,
    port_id: three.port.id,
  })
  await three.sh('ip route add 198.18.0.0/30 via 10.2.0.254')
  await sh(`ip netns add peer; ip link add eth2 up type veth peer name eth0 netns peer
ip -n peer address add 198.18.0.1/30 dev eth0; ip -n peer link set eth0 up`)
  const peers = [{ address: '198.18.0.2', asn: 64512 }]
  t.is(
    await startRouter({ sh }, 'peer', { asn: 64513, routerId: '198.18.0.1', peers, networks: [] }),
    '',
  )
  const made = await sh(
    `NETWORK_ID=${network_id}; ${manual('Advertise an external network with BGP')}`,
  )
  const ping = `ip netns exec peer busybox ping -c 1 -W 1 ${floating.floating_ip_address}`
  t.log(made)
  await eventually(t, () => sh(ping), /1 packets received/, 60_000)
  t.true(await three.reaches('198.18.0.1'))
  await cloud.call('DELETE', `floatingips/${floating.id}`)
})

test.serial('containers share a network with VMs without address conflicts', async (t) => {
  await expose()
  const host = cloud.host(1)
  const create = `NETWORK_ID=${ids.red}; ${manual('Attach containers to a Neutron network')}`
  t.regex(
    (await host.run('sh', '-c', create.replace('--gateway 10.1.0.1', '--gateway 10.1.0.200')))
      .stderr,
    /use --gateway 10\.1\.0\.1/,
  )
  t.is((await host.run('sh', '-c', create)).stderr, '')
  await host.sleeper('box', 'red', '--ip', '10.1.0.130')
  for (const address of ['10.1.0.11', '10.2.0.13', '203.0.113.1'])
    t.true(await host.reaches('box', address), address)
  const refusal = async (...options: string[]) =>
    (await host.docker('run', '--rm', '--network', 'red', ...options, image, 'true')).stderr
  await createPort('outside-the-pool', ids.red, '10.1.0.140')
  t.regex(await refusal('--ip', '10.1.0.140'), /Neutron has assigned 10\.1\.0\.140/)
  t.regex(await refusal('--ip', '10.1.0.100'), /allocation pool.*--ip-range/)
  t.regex(await refusal('-p', '80'), /floating IP/)
  const reserved = () => cloud.list('ports?fixed_ips=ip_address=10.1.0.130')
  await eventually(t, reserved, ({ length }) => length === 1)
  await t.throwsAsync(createPort('twice', ids.red, '10.1.0.130'), { message: /already allocated/ })
  await createFloating('203.0.113.30', (await reserved())[0]?.id)
  t.true(await wan.reaches('203.0.113.30'))
  await host.mustDocker('rm', '-f', 'box')
  await host.mustDocker('network', 'rm', 'red')
  await eventually(t, reserved, [])
})

/** Options that the provider cannot apply to a VIP must not be accepted. */
async function refusesVipOptions(t: ExecutionContext, path: string, vip_subnet_id: string) {
  const create = (fields: object) =>
    cloud.create('lbaas/loadbalancers', { vip_subnet_id, ...fields })
  const qos = { vip_qos_policy_id: (await cloud.create('qos/policies', { name: 'vip' })).id }
  await t.throwsAsync(create(qos), { message: /a VIP has no QoS policy/ })
  await t.throwsAsync(cloud.call('PUT', path, { loadbalancer: qos }), { message: /no QoS policy/ })
  // Octavia has security groups for a VIP from version 16.
  if (suite === 'bookworm') return
  const groups = { vip_sg_ids: [(await cloud.create('security-groups', { name: 'vip' })).id] }
  await t.throwsAsync(create(groups), { message: /a VIP has no security groups/ })
  await cloud.call('PUT', path, { loadbalancer: groups })
  await cloud.becomes(path, 'ERROR', 'provisioning_status')
  t.deepEqual(await cloud.host(0).objects('loadBalancer'), [])
}

test.serial(
  'Octavia load balancers forward traffic, report member health, and are deleted',
  async (t) => {
    t.timeout(12 * 60_000)
    await expose()
    await cloud.addOctavia()
    const vip = {
      vip_subnet_id: (await cloud.named('subnets', 'red')).id,
      vip_address: '10.1.0.80',
    }
    const balancer = await cloud.create('lbaas/loadbalancers', vip)
    const path = `lbaas/loadbalancers/${balancer.id}`
    const settled = () => cloud.becomes(path, 'ACTIVE', 'provisioning_status')
    const add = async (collection: string, fields: object) => {
      await settled()
      return (await cloud.create(`lbaas/${collection}`, fields)).id
    }
    const listen = { loadbalancer_id: balancer.id, protocol_port: 80 }
    await t.throwsAsync(add('listeners', { ...listen, protocol: 'HTTP' }), {
      message: /use TCP or UDP/,
    })
    const listener_id = await add('listeners', { ...listen, protocol: 'TCP' })
    const pool_id = await add('pools', {
      listener_id,
      protocol: 'TCP',
      lb_algorithm: 'SOURCE_IP_PORT',
    })
    await add(`pools/${pool_id}/members`, { address: '10.1.0.11', protocol_port: 7000 })
    const dead = await add(`pools/${pool_id}/members`, {
      address: '10.1.0.12',
      protocol_port: 7001,
    })
    await add('healthmonitors', { pool_id, type: 'TCP', delay: 2, timeout: 2, max_retries: 2 })
    await cloud.becomes(path, 'DEGRADED', 'operating_status')
    await createFloating('203.0.113.80', balancer.vip_port_id)
    for (let times = 0; times < 4; times++) t.is(await three.seenBy('10.1.0.80', 80), '10.2.0.13')
    t.is(await two.seenBy('10.1.0.80', 80), '10.1.0.1')
    t.is(await wan.seenBy('203.0.113.80', 80), '203.0.113.1')
    await cloud.call('DELETE', `lbaas/pools/${pool_id}/members/${dead}`)
    await cloud.becomes(path, 'ONLINE', 'operating_status')
    await settled()
    await refusesVipOptions(t, path, vip.vip_subnet_id)
    await cloud.call('DELETE', `${path}?cascade=true`)
    await eventually(t, () => cloud.list('lbaas/loadbalancers'), [], 60_000)
    t.deepEqual(await cloud.host(0).objects('loadBalancer'), [])
  },
)

test.serial(
  'in a live migration the source serves until the machine runs on the target',
  async (t) => {
    await expose()
    // The server sends first and no rule accepts its packets, so the connection must migrate with the VM.
    const talk = wan.sh(
      `timeout 200 busybox nc -l -p 9000 -e sh -c 'until [ -e /run/netns/moved-${one.tap} ]; do echo; sleep 0.2; done; echo moved'`,
    )
    await eventually(t, () => wan.sh('ss -ltn'), /:9000 /)
    const received = one.sh("timeout 200 bash --norc -c 'cat </dev/tcp/203.0.113.1/9000'")
    await eventually(t, () => one.sh('ss -tn state established'), /:9000/)
    t.notRegex(await nova(cloud, 1, 'plug', one.port), /ERROR/)
    t.true(await two.reaches('10.1.0.11'), 'on the source')
    t.is(await hostOf(one.port.id), 'compute0')
    // A busy source gets the target's request for the connections before the store's change.
    await cloud.host(0).signalAgent('STOP')
    t.teardown(() => cloud.host(0).signalAgent('CONT'))
    await one.runOn(cloud.host(1))
    await one.sh('busybox arping -U -c 1 -I eth0 10.1.0.11')
    // The target host takes the port after it has seen that frame.
    await eventually(t, () => hostOf(one.port.id, cloud.host(1)), 'compute1')
    await cloud.host(0).signalAgent('CONT')
    await eventually(t, () => hostOf(one.port.id), 'compute1')
    t.true(await two.reaches('10.1.0.11'), 'on the target')
    await wan.sh(`touch /run/netns/moved-${one.tap}`)
    t.regex(await received, /moved/, await talk)
    await wan.sh(`rm /run/netns/moved-${one.tap}`)
    t.notRegex(await nova(cloud, 0, 'unplug', one.port), /ERROR/)
    await cloud.update('ports', one.port.id, { 'binding:host_id': 'compute1' })
    t.is(await hostOf(one.port.id), 'compute1')
    await cloud.becomes(`ports/${one.port.id}`, 'ACTIVE')
    t.true(await wan.reaches('203.0.113.11'), 'after Neutron has the new host')
  },
)

test.serial('Nova gets the event for which it waits before a live migration', async (t) => {
  await plug()
  const count = () =>
    cloud.services.events.filter((event) => event === `network-vif-plugged ${three.port.id}`).length
  const before = count()
  await cloud.update('ports', three.port.id, { 'binding:profile': { migrating_to: 'compute0' } })
  t.teardown(() => cloud.update('ports', three.port.id, { 'binding:profile': {} }))
  await eventually(t, count, (now) => now > before)
})

test.serial("ports are read from Neutron's tables as its API has them", async (t) => {
  await plug()
  const { id: qos_policy_id } = await cloud.create('qos/policies', { name: 'none' })
  const network_id = two.port.network_id
  const unusual = [
    { port_security_enabled: false, security_groups: [], fixed_ips: [], qos_policy_id },
    {
      allowed_address_pairs: [{ ip_address: '10.7.0.0/16' }, { ip_address: '10.1.0.51' }],
      extra_dhcp_opts: [{ opt_name: 'mtu', opt_value: '1300' }],
    },
  ]
  const made = []
  for (const fields of unusual) made.push(await cloud.create('ports', { network_id, ...fields }))
  const said = await cloud.controller.sh('python3 /project/test/openstack/compare_ports.py')
  t.regex(said, /^(\d+) of \1\n$/)
  for (const { id } of made) await cloud.call('DELETE', `ports/${id}`)
})

async function mmCtlSays(t: ExecutionContext, code: number, ...words: string[]): Promise<string> {
  const result = await cloud.host(1).run(process.execPath, mmCtl, ...words)
  t.is(result.code, code, result.stderr)
  return result.stderr
}

test.serial('mm-ctl may be called twice, and waits for an agent that restarts', async (t) => {
  await boot()
  await mmCtlSays(t, 0, '--bind-port', two.port.id, two.tap)
  await mmCtlSays(t, 0, '--unbind-port', randomUUID())
  t.regex(await mmCtlSays(t, 2, '--bind-port', two.port.id), /usage/)
  await cloud.host(1).stopAgent('KILL')
  await Promise.all([
    mmCtlSays(t, 0, '--bind-port', two.port.id, two.tap),
    cloud.host(1).startAgent(),
  ])
  t.regex(
    await two.sh(
      'timeout 20 busybox wget -qO- http://169.254.169.254/latest/meta-data/instance-id',
    ),
    /10\.1\.0\.12$/,
  )
})

test.serial(
  'an unplugged port is DOWN, its TAP is removed, and there are no problems',
  async (t) => {
    await plug()
    t.notRegex(await nova(cloud, 1, 'unplug', two.port), /ERROR/)
    t.not((await cloud.host(1).run('ip', 'link', 'show', two.tap)).code, 0)
    await cloud.becomes(`ports/${two.port.id}`, 'DOWN')
    t.deepEqual((await cloud.host(0).status()).problems, [])
    t.notRegex(await cloud.controller.log(), /ERROR midonet/)
  },
)
