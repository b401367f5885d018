/** Builders for Neutron objects, and a fixture that synchronizes them into a store. */

import assert from 'node:assert/strict'
import type { NeutronChange, Resource } from '../../../api/neutron-objects/resource.ts'
import { NeutronSync } from '../../../neutron/sync.ts'
import { Scope } from '../../../runtime/scope.ts'
import { DeletionGuard } from '../../../topology/deletion-guard.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'

/** Returns MAC address number `n`. */
export const mac = (n: number): string =>
  `fa:16:3e:00:${n.toString(16).padStart(4, '0').replace(/../, '$&:')}`

/** Returns a change that creates or updates an object. */
export function given(resource: Resource, id: string, fields: object = {}): NeutronChange {
  return { resource, id, object: { id, revision_number: 1, ...fields } }
}

/** Returns a change that deletes an object. */
export function gone(resource: Resource, id: string): NeutronChange {
  return { resource, id, object: null }
}

/** Returns a network and a subnet with the same id, whose gateway is `<prefix>.1`. */
export function network(id: string, prefix: string, fields: object = {}): NeutronChange[] {
  const subnet = { network_id: id, cidr: `${prefix}.0/24`, gateway_ip: `${prefix}.1` }
  return [given('networks', id, { mtu: 1450, ...fields }), given('subnets', id, subnet)]
}

/** Returns port `p<n>` with MAC address number `n`, in the group `open`. */
export function port(n: number, on: string, address: string, fields: object = {}): NeutronChange {
  return given('ports', `p${n}`, {
    network_id: on,
    mac_address: mac(n),
    fixed_ips: [{ subnet_id: on, ip_address: address }],
    security_groups: ['open'],
    'binding:host_id': 'h1',
    ...fields,
  })
}

/** A security group that allows all IPv4 and IPv6 traffic. */
export const openGroup = given('security_groups', 'open', {
  security_group_rules: ['ingress', 'egress'].flatMap((direction) =>
    ['IPv4', 'IPv6'].map((ethertype) => ({
      id: `${direction}-${ethertype}`,
      direction,
      ethertype,
    })),
  ),
})

/** Creates a store and its synchronization. `apply` fails if any change is rejected. */
export async function openSync(now?: () => number) {
  const store = await openMemoryStore()
  const deletionGuard = new DeletionGuard()
  // The synchronization sets no timer, so its scope needs no teardown.
  const scope = new Scope()
  const sync = new NeutronSync(scope, store, deletionGuard, now)
  const apply = async (...changes: readonly NeutronChange[]) =>
    assert.deepEqual(await sync.apply(changes), {})
  return { store, deletionGuard, sync, apply, health: scope.health }
}
