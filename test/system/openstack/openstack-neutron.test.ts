/** Neutron's options take effect as in its reference implementation, or Neutron rejects them. */
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Secrets } from '../../lab/etcd/etcd-secure.ts'
import { storeAddress } from '../../lab/hosts.ts'
import { Cloud, manual } from '../../lab/openstack/cloud.ts'
import { type Machine, Station, startMachines } from '../../lab/openstack/machine.ts'
import { enumerate } from '../../lab/openstack/support.ts'
import { eventually } from '../../wait.ts'

const wan = new Station('wan')
const dir = mkdtempSync(join(tmpdir(), 'midonet-neutron-'))
let cloud: Cloud
const ids = { public: '', red: '', edge: '' }
const unfiltered = { port_security_enabled: false, security_groups: [] }

test.before(async (t) => {
  t.timeout(25 * 60_000)
  cloud = await Cloud.open(1)
  cloud.waitsForHosts = true
  await cloud.controller.sh(manual('Create networks'))
  ids.public = (await cloud.named('networks', 'public')).id
  ids.red = (await cloud.named('networks', 'red')).id
  ids.edge = (await cloud.named('routers', 'edge')).id
  await wan.serve(7000)
})

test.after.always(async () => {
  wan.close()
  await cloud?.close()
  rmSync(dir, { recursive: true })
})

test.afterEach.always('what was logged', async (t) => {
  if (!t.passed) t.log(await cloud.controller.log(), await problems())
})

const problems = async () => JSON.stringify((await cloud.host(0).status()).problems)

async function start<const T extends readonly object[]>(t: ExecutionContext, ...ports: T) {
  const machines = await startMachines(cloud, ...ports)
  for (const machine of machines) t.teardown(() => machine.close())
  return machines as { [At in keyof T]: Machine }
}

const physical = (vlan: number) => ({
  'provider:network_type': 'vlan',
  'provider:physical_network': 'external',
  'provider:segmentation_id': vlan,
  mtu: 1400,
})

test.serial('every attribute of every announced extension is classified', async (t) => {
  const { all, unclassified } = await enumerate(cloud.controller, 'neutron')
  t.deepEqual(unclassified, [])
  for (const known of ['ports.security_groups', 'routers.routes', 'port_forwardings.protocol'])
    t.true(all.has(known), known)
})

test.serial('Neutron rejects what MidoNet cannot apply', async (t) => {
  const rejects = (collection: string, fields: object, message: RegExp) =>
    t.throwsAsync(cloud.create(collection, fields), { message })
  const segments = [{ ...physical(50), mtu: undefined }, { 'provider:network_type': 'midonet' }]
  await rejects('networks', { segments }, /has one segment/)
  await rejects('networks', { availability_zone_hints: ['a'] }, /AvailabilityZoneNotFound/)
  for (const field of ['device_profile', 'numa_affinity_policy'])
    await rejects('ports', { network_id: ids.red, [field]: 'required' }, /Unrecognized attribute/)
  const rule = {
    security_group_id: (await cloud.create('security-groups', {})).id,
    ...{ direction: 'ingress', port_range_min: 80, port_range_max: 80 },
  }
  for (const protocol of ['dccp', '136'])
    await rejects('security-group-rules', { ...rule, protocol }, /omit the ports/)
  await cloud.create('security-group-rules', { ...rule, protocol: 'sctp' })

  const one = await cloud.named('ports', 'one')
  const floating = await cloud.create('floatingips', { floating_network_id: ids.public })
  const forwarding = {
    ...{ protocol: 'sctp', external_port: 80, internal_port: 80 },
    ...{ internal_port_id: one.id, internal_ip_address: '10.1.0.11' },
  }
  await rejects(`floatingips/${floating.id}/port_forwardings`, forwarding, /use TCP, UDP/)

  const { id: qos_policy_id } = await cloud.create('qos/policies', { name: 'any' })
  const [link] = await cloud.list(`ports?device_id=${ids.edge}`)
  await t.throwsAsync(cloud.update('ports', link?.id ?? '', { qos_policy_id }), {
    message: /applies no QoS policy/,
  })
  await cloud.update('ports', one.id, { qos_policy_id, 'binding:host_id': 'compute0' })
  for (const [kind, fields] of Object.entries({
    minimum_bandwidth: { min_kbps: 10 },
    minimum_packet_rate: { min_kpps: 10 },
    packet_rate_limit: { max_kpps: 10 },
  }))
    await rejects(`qos/policies/${qos_policy_id}/${kind}_rules`, fields, /not supported/)

  const [agent] = await cloud.list('agents')
  await rejects(`agents/${agent?.id}/dhcp-networks`, { network_id: ids.red }, /: 4\d\d /)
  await cloud.update('agents', agent?.id ?? '', { admin_state_up: false })
  t.teardown(() => cloud.update('agents', agent?.id ?? '', { admin_state_up: true }))
  const port = await cloud.create('ports', { network_id: ids.red, 'binding:host_id': 'compute0' })
  t.is(port['binding:vif_type'], 'binding_failed')
})

test.serial('a VM in the default group gets its lease from a physical DHCP server', async (t) => {
  const subnet = { cidr: '10.41.0.0/24', enable_dhcp: false }
  const { id: network_id } = await cloud.createNetwork([subnet], physical(41))
  const [vm] = await start(t, { name: 'leased', network_id })
  await wan.addVlan(41, '02:00:00:00:00:41')
  const range = `start ${vm.address}\\nend ${vm.address}\\ninterface v41\\nlease_file /dev/null`
  await wan.sh(`ip address add 10.41.0.1/24 dev v41; printf '${range}\\n' >${dir}/udhcpd.conf`)
  const server = wan.sh(`timeout 20 busybox udhcpd -f -a 100 ${dir}/udhcpd.conf`)
  const lease = await vm.sh('busybox udhcpc -i eth0 -nq -t 10 -T 1 -s /bin/true')
  t.regex(lease, new RegExp(`lease of ${vm.address} obtained`))
  await server
})

test.serial('metadata needs an egress rule, and a private CA can be trusted', async (t) => {
  const [vm] = await start(t, { name: 'curious', network_id: ids.red })
  await vm.lease()
  const ask = () =>
    vm.sh('timeout 3 busybox wget -qO- 169.254.169.254/latest/meta-data/instance-id')
  await eventually(t, ask, new RegExp(`^${vm.port.device_id}`))
  await cloud.update('ports', vm.port.id, { security_groups: [] })
  await eventually(t, ask, '')
  await cloud.update('ports', vm.port.id, { security_groups: vm.port.security_groups })

  const { ca, cert, key } = new Secrets(dir, storeAddress)
  const nova = createServer({ cert: readFileSync(cert), key: readFileSync(key) }, (_, response) =>
    response.end('over TLS'),
  )
  await once(nova.listen(8775, storeAddress), 'listening')
  const host = cloud.host(0)
  const restart = async (settings: object) => {
    await host.stopAgent()
    await host.startAgent('022', { ...cloud.settingsOf(0), ...settings })
  }
  t.teardown(() => restart({}).then(() => nova.close()))
  const secure = { MIDONET_METADATA_SERVER: `https://${storeAddress}:8775` }
  await restart(secure)
  await eventually(t, ask, /502/)
  t.regex(await problems(), /certificate.*MIDONET_METADATA_CA/)
  copyFileSync(ca, `/proc/${host.pid}/root/run/api/nova.crt`)
  await restart({ ...secure, MIDONET_METADATA_CA: '/run/api/nova.crt' })
  await eventually(t, ask, 'over TLS')
  t.notRegex(await problems(), /metadata/)
})

test.serial('a router uses a gateway outside the external subnet', async (t) => {
  const subnet = { cidr: '198.51.100.0/29', gateway_ip: '192.0.2.254', enable_dhcp: false }
  const outer = await cloud.createNetwork([subnet], { ...physical(42), 'router:external': true })
  const router = await cloud.create('routers', { external_gateway_info: { network_id: outer.id } })
  const inner = await cloud.createNetwork([{ cidr: '10.42.0.0/24' }], {}, router.id)
  const [vm] = await start(t, { name: 'hosted', network_id: inner.id })
  await vm.lease()
  await wan.addVlan(42, '02:00:00:00:00:42')
  await wan.sh('ip address add 192.0.2.254/32 dev v42; ip route add 198.51.100.0/29 dev v42')
  t.regex(await vm.seenBy('203.0.113.1', 7000), /^198\.51\.100\.\d$/)
})

test.serial('a router forwards within an address scope only, and there without SNAT', async (t) => {
  const scope = await cloud.create('address-scopes', { name: 'routed', ip_version: 4 })
  const { id: subnetpool_id } = await cloud.create('subnetpools', {
    ...{ name: 'routed', prefixes: ['100.64.0.0/16'], address_scope_id: scope.id },
  })
  const scoped = (n: number) => [{ cidr: `100.64.${n}.0/24`, subnetpool_id }]
  const outer = await cloud.createNetwork(scoped(0), { ...physical(43), 'router:external': true })
  const router = await cloud.create('routers', { external_gateway_info: { network_id: outer.id } })
  const port = async (name: string, subnets: readonly object[]) => {
    const { id } = await cloud.createNetwork(subnets, {}, router.id)
    return { name, network_id: id, ...unfiltered }
  }
  const [one, two, other] = await start(
    t,
    await port('scoped1', scoped(1)),
    await port('scoped2', scoped(2)),
    await port('unscoped', [{ cidr: '10.43.0.0/24' }]),
  )
  for (const vm of [one, two, other]) await vm.lease()
  await wan.addVlan(43, '02:00:00:00:00:43')
  await wan.sh(`ip address add 100.64.0.1/24 dev v43`)
  const gateway = Object(router.external_gateway_info).external_fixed_ips[0].ip_address
  await wan.sh(`for to in 100.64.1.0 10.43.0.0; do ip route add $to/24 via ${gateway}; done`)
  t.true(await one.reaches(two.address))
  t.true(await one.isBlocked(other.address))
  t.true(await other.isBlocked(one.address))
  t.is(await one.seenBy('100.64.0.1', 7000), one.address)
  t.is(await other.seenBy('100.64.0.1', 7000), gateway)
  t.true(await wan.reaches(one.address))
  t.true(await wan.isBlocked(other.address))
  // Neutron notifies no driver of this change.
  await cloud.update('subnetpools', subnetpool_id, { address_scope_id: null })
  await eventually(t, () => one.reaches(other.address, 1), true, 90_000)
})

const modes = (mode: string) => ({ ipv6_ra_mode: mode, ipv6_address_mode: mode })

/** Runs ISC's DHCPv6 client once, and returns the variables that its script receives. */
function dhclient(vm: Machine, ...flags: readonly string[]): Promise<string> {
  const files = `-sf /usr/bin/env -lf ${dir}/${vm.name}.leases -pf ${dir}/${vm.name}.pid`
  return vm.sh(`timeout 8 dhclient -6 -d -1 ${flags.join(' ')} ${files} eth0 2>&1 || true`)
}

const hasLinkLocal = (t: ExecutionContext, vm: Machine) =>
  eventually(t, () => vm.sh('ip -6 address show eth0 scope link -tentative'), /fe80/)

test.serial('advertisements have name servers and a flag for each prefix', async (t) => {
  const subnets = [
    {
      cidr: 'fd00:a::/64',
      gateway_ip: 'fd00:a::1',
      ...modes('slaac'),
      dns_nameservers: ['fd00:a::53'],
    },
    { cidr: 'fd00:b::/64', ...modes('dhcpv6-stateful') },
    { cidr: 'fd00:c::/64' },
  ]
  const { id: network_id } = await cloud.createNetwork(subnets, {}, ids.edge)
  const [vm] = await start(t, { name: 'slaac', network_id })
  await hasLinkLocal(t, vm)
  const advertisement = await vm.sh('rdisc6 -1 eth0')
  t.regex(advertisement, /Stateful address conf\. +: +Yes/)
  t.regex(advertisement, /fd00:a::\/64\n.*\n +Autonomous address conf\.: +Yes/)
  t.regex(advertisement, /fd00:b::\/64\n.*\n +Autonomous address conf\.: +No/)
  t.notRegex(advertisement, /fd00:c::/)
  t.regex(advertisement, /Recursive DNS server +: fd00:a::53/)
  const addresses = () => vm.sh('ip -6 -brief address show eth0 scope global -tentative')
  t.regex(await eventually(t, addresses, /fd00:a:/), /UP +fd00:a:[\da-f:]+\/64 *\n$/)
  t.true(await vm.reaches('fd00:a::1'))
})

test.serial('DHCPv6 assigns the addresses and name servers that Neutron has', async (t) => {
  const port = async (mode: string, n: number, more: object = {}) => {
    const subnet = { cidr: `fd00:${n}::/64`, ...modes(mode), dns_nameservers: [`fd00:${n}::53`] }
    const { id } = await cloud.createNetwork([subnet], {}, ids.edge)
    return { name: `dhcp${n}`, network_id: id, ...more }
  }
  const extra_dhcp_opts = [{ opt_name: 'domain-search', opt_value: 'example.org', ip_version: 6 }]
  const [stateful, stateless] = await start(
    t,
    await port('dhcpv6-stateful', 61, { extra_dhcp_opts }),
    await port('dhcpv6-stateless', 62),
  )
  for (const vm of [stateful, stateless]) await hasLinkLocal(t, vm)
  const [lease, information] = await Promise.all([dhclient(stateful), dhclient(stateless, '-S')])
  t.regex(lease, new RegExp(`^new_ip6_address=${stateful.address}$`, 'm'))
  t.regex(lease, /^new_dhcp6_name_servers=fd00:61::53$/m)
  t.regex(lease, /^new_dhcp6_domain_search=example\.org\.$/m)
  t.regex(information, /^new_dhcp6_name_servers=fd00:62::53$/m)
  // With its lease file, the client confirms the address instead of requesting one.
  t.regex(await dhclient(stateful), /Forming Confirm.*RCV: Reply.*reason=BOUND6/s)
  await stateful.sh(`ip address add ${stateful.address}/128 dev eth0 nodad; rdisc6 -1 eth0`)
  await eventually(t, () => stateful.reaches(stateless.address, 1), true)
  t.is(await problems(), '[]')
})
