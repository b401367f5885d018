/** The flows that are not prepared, because no packet would use them. */
import test from 'ava'
import { limits } from '../../forwarder/prepare/joining-ports.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, udp } from '../isolation/frames.ts'
import { endpointAt, outside, type Plan, Site } from '../isolation/site.ts'
import { far, frameOf, Talk } from '../isolation/talk.ts'

const [a, b] = [endpointAt(1, 10), endpointAt(1, 20)]
const closed: Policy = { ingress: [], egress: [] }

function open(write: (plan: Plan) => void, now = () => 0): Promise<Site> {
  const world = memoryWorld(new MemoryDatapath({ guard: true }))
  const withNetwork = (plan: Plan) => {
    plan.network(1)
    write(plan)
  }
  return Site.open(withNetwork, world, { now })
}

function prepare({ forwarder }: Site) {
  while (forwarder.prepare());
  return forwarder.status()
}

/** Returns the number of flows between two containers, for IPv4 and IPv6 in both directions. */
async function flowsOfPair(first?: Policy, second = first): Promise<number> {
  const addFirst = (plan: Plan) => plan.container(a, { policy: first, name: 'a' })
  const addSecond = (plan: Plan) => plan.container(b, { policy: second, name: 'b' })
  const count = async (...adds: (typeof addFirst)[]) =>
    prepare(await open((plan) => adds.map((add) => add(plan)))).flows
  return (await count(addFirst, addSecond)) - (await count(addFirst)) - (await count(addSecond))
}

test('a pair has reply flows only for the protocols in which one may call the other', async (t) => {
  // Each direction has two flows for ARP and one for neighbor discovery.
  const resolution = 6
  t.is(await flowsOfPair(closed), resolution)
  const tcp = await flowsOfPair({ ...closed, egress: ['b:80'] }, { ...closed, ingress: ['a:80'] })
  const all = await flowsOfPair({ ...closed, egress: ['b'] }, { ...closed, ingress: ['a'] })
  t.true(resolution < tcp && tcp <= resolution + 2 * 5, `${tcp} flows for one port`)
  t.true(all > tcp)
})

test('a pair that a change opens needs no agent in either direction', async (t) => {
  const site = await open((plan) => {
    plan.group('in', ['drop'])
    plan.container(a)
    plan.container(b, { groups: ['in'] })
  })
  t.false(new Talk(site, a, b, 80).opens())
  await site.change((plan) => plan.group('in', ['accept']))
  const talk = new Talk(site, a, b, 80)
  t.true(talk.opens() && talk.continues())
})

test('observe mode adds no flow to a pair, so 200 observed containers fit into the table', async (t) => {
  t.is(await flowsOfPair({ observes: true }), await flowsOfPair())
})

test('a port is prepared once: after Join, or after a wait if none follows', async (t) => {
  let nowMs = 0
  const site = await open(
    (plan) => plan.container(a),
    () => nowMs,
  )
  const edit = ({ draft }: Plan, id: string, fields: object) => {
    const endpoint = draft.get('endpoint', id)
    if (endpoint !== undefined) draft.put('endpoint', { ...endpoint, ...fields })
  }
  const create = (endpoint: typeof a) =>
    site.change((plan) => {
      plan.container(endpoint)
      edit(plan, endpoint.id, { interface: endpoint.id })
    })
  const { installed } = prepare(site)
  await create(b)
  t.like(prepare(site), { installed, isPreparing: true })
  await site.change((plan) => edit(plan, b.id, { sandbox: '/run/b' }))
  t.true(new Talk(site, a, b, 80).opens())
  const unjoined = endpointAt(1, 30)
  await create(unjoined)
  t.false(new Talk(site, a, unjoined, 80).opens())
  nowMs += limits.waitMs
  site.forwarder.preparation.check()
  t.true(new Talk(site, a, unjoined, 80).opens())
  t.false(prepare(site).isPreparing)
})

test('the flows of a port that is unbound get no successors', async (t) => {
  const site = await open((plan) => [a, b].map((endpoint) => plan.container(endpoint)))
  const { installed } = prepare(site)
  await site.change(({ draft }) => draft.delete('binding', b.id))
  t.like(prepare(site), { installed })
})

function putMember({ draft }: Plan, pool: string, { id, ip: address }: typeof a): void {
  draft.put('poolMember', { id, pool, address, port: 0, weight: 1, adminUp: true })
}

function putVip(plan: Plan, number: number): void {
  const [id, loadBalancer, adminUp] = [`v${number}`, 'balancer', true]
  plan.draft.put('loadBalancer', { id: loadBalancer, router: 'shared', adminUp })
  plan.draft.put('balancerPool', { id, loadBalancer, adminUp })
  plan.draft.put('vip', {
    ...{ id, loadBalancer, pool: id, address: `198.19.0.${number}`, protocol: 'udp' },
    ...{ port: 0, persistence: 'none', adminUp },
  })
  putMember(plan, id, endpointAt(1, 10 + number))
}

/** Returns a site with 20 containers, of which the first eight are the members of one VIP each. */
function openWithVips(guard = true): Promise<Site> {
  const write = (plan: Plan) => {
    plan.network(1)
    plan.uplink()
    for (let at = 10; at < 30; at++) plan.container(endpointAt(1, at))
    for (let number = 1; number <= 8; number++) putVip(plan, number)
  }
  return Site.open(write, memoryWorld(new MemoryDatapath({ guard })))
}

test('a new member or VIP replaces only a part of the flows of its router', async (t) => {
  const site = await openWithVips()
  const shareOf = async (write: (plan: Plan) => void) => {
    const { flows, installed } = prepare(site)
    await site.change(write)
    return (prepare(site).installed - installed) / flows
  }
  const member = await shareOf((plan) => putMember(plan, 'v1', endpointAt(1, 25)))
  const vip = await shareOf((plan) => putVip(plan, 9))
  t.true(member < 0.6 && vip < 0.75, `${member} and ${vip}`)
})

for (const guard of [true, false])
  test(`a new VIP takes its address out of the existing flows, ${guard ? 'with' : 'without'} guards`, async (t) => {
    const site = await openWithVips(guard)
    for (const number of [9, 15]) {
      const address = `198.19.0.${number}`
      const frame = frameOf(a, far(address), ip(a.ip, address, 17, udp(40_000, 53)))
      t.like(site.inject(a, frame), [{ name: outside.id }])
      await site.change((plan) => putVip(plan, number))
      const delivered = guard ? site.injectWithoutAgent(a, frame) : site.inject(a, frame)
      t.like(delivered, [{ name: endpointAt(1, 10 + number).id }])
    }
  })
