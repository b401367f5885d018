/** Property tests with random Neutron objects that have missing references and conflicts, like a mix of revisions. */

import assert from 'node:assert/strict'
import test from 'ava'
import type { NeutronChange, Resource } from '../../../api/neutron-objects/resource.ts'
import { kinds } from '../../../topology/model.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { isLong, scaled } from '../../effort.ts'
import fc from '../../fast-check.ts'
import { given, gone, mac, openSync } from './world.ts'

const oneOf = fc.constantFrom
const idOf = (prefix: string, count = 2) => fc.nat(count - 1).map((n) => `${prefix}${n}`)
const some = <T>(item: fc.Arbitrary<T>) =>
  fc.uniqueArray(item, { maxLength: 3, selector: (item) => JSON.stringify(item) })
const networkId = idOf('n')
const groupId = idOf('g')
const routerId = idOf('r')
const portId = idOf('p', 8)
const updated_at = oneOf('1', '2', '3')
const prefixes = ['10.0.0.', '10.0.1.', 'fd00::']
const address = fc
  .tuple(oneOf(...prefixes), fc.integer({ min: 1, max: 5 }))
  .map((parts) => parts.join(''))
const address4 = address.filter((text) => !text.includes(':'))
const cidr = oneOf('0.0.0.0/0', '10.9.0.7/16', '10.0.0.3', 'fd00::/16')
const subnetOf = (network: string, ip: string) =>
  `${network}s${prefixes.findIndex((prefix) => ip.startsWith(prefix))}`

function objects(
  resource: Resource,
  id: fc.Arbitrary<string>,
  fields: Record<string, fc.Arbitrary<unknown>>,
) {
  return fc
    .tuple(id, fc.record(fields, { noNullPrototype: true }))
    .map(([own, all]) => given(resource, own, all))
}

const subnets = fc
  .tuple(networkId, oneOf(...prefixes), oneOf(1, 1, 2), fc.boolean())
  .map(([network_id, prefix, gateway, isOn]) =>
    given('subnets', subnetOf(network_id, prefix), {
      network_id,
      gateway_ip: `${prefix}${gateway}`,
      enable_dhcp: isOn,
      ipv6_ra_mode: isOn ? 'slaac' : null,
      cidr: prefix.includes(':') ? `${prefix}/64` : `${prefix}0/24`,
    }),
  )

const ports = networkId.chain((network) =>
  objects('ports', portId, {
    network_id: fc.constant(network),
    mac_address: fc.nat(12).map(mac),
    fixed_ips: some(address.map((ip) => ({ subnet_id: subnetOf(network, ip), ip_address: ip }))),
    device_owner: oneOf(
      '',
      'compute:nova',
      'compute:nova',
      'network:router_interface',
      'network:router_gateway',
    ),
    device_id: routerId,
    port_security_enabled: fc.boolean(),
    security_groups: some(groupId),
    allowed_address_pairs: some(
      fc.record({ ip_address: cidr, mac_address: oneOf(mac(99), '01:00:5e:00:00:01', null) }),
    ),
    extra_dhcp_opts: some(
      fc.record({
        opt_name: oneOf('mtu', '26', '0', 'tag:x,y'),
        opt_value: oneOf('1400', '', 'x'),
      }),
    ),
    qos_policy_id: oneOf(null, 'q'),
    'binding:host_id': oneOf('', 'h1'),
    updated_at,
  }),
)

const rule = fc.record({
  id: fc.uuid(),
  direction: oneOf('ingress', 'egress'),
  ethertype: oneOf('IPv4', 'IPv6'),
  protocol: oneOf(null, 'tcp', 'icmp', '112'),
  remote_group_id: fc.option(groupId),
  remote_address_group_id: oneOf(null, null, 'a'),
})

const balancers = fc
  .tuple(idOf('l'), networkId, portId, address4)
  .map(([id, network, port_id, ip_address]) =>
    given('loadbalancers', id, {
      vip: { ip_address, port_id, subnet_id: subnetOf(network, ip_address) },
      listeners: [
        { id, protocol: 'TCP', protocol_port: id === 'l0' ? 80 : 81, default_pool_id: id },
      ],
      pools: [{ id, members: [{ id, ip_address: '10.0.0.9', protocol_port: 80, weight: 1 }] }],
    }),
  )

const object = fc.oneof(
  { weight: 8, arbitrary: ports },
  { weight: 4, arbitrary: subnets },
  {
    weight: 3,
    arbitrary: objects('networks', networkId, {
      name: fc.string({ unit: 'grapheme' }),
      qos_policy_id: oneOf(null, 'q'),
      'provider:physical_network': oneOf(null, 'phys net'),
      'provider:segmentation_id': oneOf(null, 7),
    }),
  },
  {
    weight: 2,
    arbitrary: objects('routers', routerId, {
      gw_port_id: idOf('p'),
      external_gateway_info: fc.record({ enable_snat: fc.boolean() }),
      routes: some(fc.record({ destination: cidr, nexthop: address })),
    }),
  },
  objects('qos_policies', oneOf('q'), {
    rules: oneOf([], [{ type: 'bandwidth_limit', max_kbps: 9 }]),
  }),
  objects('address_groups', oneOf('a'), { addresses: some(cidr) }),
  objects('security_groups', groupId, { stateful: fc.boolean(), security_group_rules: some(rule) }),
  objects('trunks', idOf('t'), {
    port_id: portId,
    updated_at,
    sub_ports: some(portId.map((id) => ({ port_id: id, segmentation_id: 1 + Number(id[1]) }))),
  }),
  objects('floatingips', idOf('f'), {
    floating_network_id: networkId,
    floating_ip_address: address4,
    updated_at,
    router_id: routerId,
    port_id: portId,
    fixed_ip_address: address4,
  }),
  balancers,
)

const history = fc.array(
  fc
    .tuple(object, fc.nat(11))
    .map(([target, dice]) => (dice === 11 ? gone(target.resource, target.id) : target)),
  { minLength: 1, maxLength: 80, size: 'max' },
)

const topologyOf = (reader: Reader) =>
  kinds.flatMap((kind) => (kind === 'neutron' ? [] : reader.list(kind)))
const parameters = {
  numRuns: scaled(isLong ? 1_500 : 60),
}

test('incremental changes match a full sync, and deletions in any order leave nothing', async (t) => {
  t.timeout(600_000)
  const holds = fc.asyncProperty(history, async (changes) => {
    const single = await openSync()
    const full = await openSync()
    const last = new Map<string, NeutronChange>()
    for (const change of changes) {
      await single.apply(change)
      if (last.get(change.id)?.object !== null) last.set(change.id, change)
    }
    await full.apply(...[...last.values()].reverse())
    assert.deepEqual(topologyOf(single.store), topologyOf(full.store))
    await single.sync.verify()
    assert.deepEqual(single.health.repairs, [])
    for (const { resource, id } of last.values()) await single.apply(gone(resource, id))
    assert.deepEqual(topologyOf(single.store), [])
  })
  await t.notThrowsAsync(fc.assert(holds, parameters))
})
