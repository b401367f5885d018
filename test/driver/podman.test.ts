/** The filters of Podman containers, where they differ from those of Docker's. */
import test from 'ava'
import { podmanFilters } from '../../driver/cni/podman.ts'
import type { PodmanContainer } from '../../driver/cni/request.ts'
import type { Network } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'

const [egress, groups] = ['org.midonet.egress', 'org.midonet.security-groups']
const reader = await openMemoryStore()
const network = { gatewayMode: 'virtual', internal: false, options: {} } as Network

const on = (name: string, defaults = {}, options = {}) => ({
  name,
  isMidonet: name !== 'lan',
  defaults,
  options,
})

function decide(given: Partial<PodmanContainer>) {
  const container = { name: 'c', labels: {}, imageLabels: {}, networks: [on('shop')], ...given }
  return podmanFilters(reader, container, { name: 'shop', network, defaultEgress: undefined })
}

test('a Podman container without a policy can have any networks', (t) => {
  t.deepEqual(decide({ networks: [on('shop'), on('lan')] }), { policy: {}, securityGroups: [] })
})

test("only the user's label replaces the default groups of a Podman network", (t) => {
  const networks = [on('shop', { [groups]: 'strict' })]
  const labels = { [groups]: 'web' }
  t.deepEqual(decide({ networks }).securityGroups, ['strict'])
  t.deepEqual(decide({ networks, labels }).securityGroups, ['web'])
  t.deepEqual(decide({ networks, labels, imageLabels: labels }).securityGroups, ['strict'])
})

test('the defaults of one Podman network also cover the others', (t) => {
  const jail = on('jail', { [egress]: 'db:5432' })
  t.deepEqual(decide({ networks: [on('shop'), jail] }).policy, { egress: ['db:5432'] })
  t.throws(() => decide({ networks: [on('shop'), jail, on('lan')] }), {
    message: /--label org.midonet.unfiltered=lan$/,
  })
  const grouped = [on('shop'), on('back', { [groups]: 'db' })]
  t.deepEqual(decide({ networks: grouped }).securityGroups, ['db'])
})

test('the labels of a Podman container only restrict if its image is unknown', (t) => {
  const unknown = (labels: Record<string, string>, ...networks: PodmanContainer['networks']) =>
    decide({ labels, imageLabels: undefined, networks })
  t.deepEqual(unknown({ [egress]: 'none' }, on('shop')).policy, { egress: [] })
  t.throws(() => unknown({ [egress]: 'any' }, on('shop', { [egress]: 'none' })), {
    message: /comes from the image/,
  })
  const opening = { [egress]: 'none', 'org.midonet.unfiltered': 'lan' }
  t.throws(() => unknown(opening, on('shop'), on('lan')), { message: /cannot apply on lan/ })
})

test("a Podman container's VIP label is refused, unless it is the image's", (t) => {
  const labels = { 'org.midonet.vip': 'api' }
  t.throws(() => decide({ labels }), { message: /needs Docker; .*member container c/ })
  t.notThrows(() => decide({ labels, imageLabels: labels }))
})
