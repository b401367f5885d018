/** Which traffic is independent of the agent, and what the agent reports about the rest. */
import test from 'ava'
import { planUplinks } from '../../gateway/uplink/uplink.ts'
import { formatIp } from '../../packet/address.ts'
import { readField } from '../../packet/flow-key.ts'
import { gatewayModeKeys } from '../../topology/host-access.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { addApplication, simulationsBeside } from '../isolation/applications.ts'
import { endpointAt, type Plan, Site } from '../isolation/site.ts'
import { far, manySubnets, Talk } from '../isolation/talk.ts'

const [client, server] = [endpointAt(1, 2), endpointAt(1, 3)]

async function open(write: (plan: Plan) => void, { flowLimit = 65_000, ct = true } = {}) {
  const datapath = new MemoryDatapath({ guard: true, masksMax: 64, ct })
  const site = await Site.open(
    (plan) => {
      plan.network(1)
      plan.uplink()
      write(plan)
    },
    memoryWorld(datapath),
    { flowLimit },
  )
  const problems = () => {
    site.forwarder.preparation.check()
    while (site.forwarder.prepare());
    return site.forwarder.status().problems
  }
  problems()
  return { site, datapath, problems }
}

test('lists of 256 subnets of any length are fully prepared beside 30 containers', async (t) => {
  t.timeout(120_000)
  const subnets = manySubnets(256)
  const entries = subnets.map((subnet) => `${subnet}:443`)
  const numbers = Array.from({ length: 15 }, (_, at) => 10 + at)
  const { site, datapath, problems } = await open((plan) => {
    plan.container(client, { policy: { egress: entries } })
    plan.container(server, { policy: { ingress: entries } })
    for (const number of numbers) addApplication(plan, number)
  })
  t.deepEqual(problems(), [])
  t.true(datapath.counters().masks <= 30, `${datapath.counters().masks} masks`)
  for (const subnet of subnets) {
    const [address = '', length = 32] = subnet.split('/')
    const first = address.split('.').reduce((sum, part) => sum * 256 + Number(part), 0)
    const last = first + 2 ** (32 - Number(length)) - 1
    for (const value of [first - 1, first, last, last + 1]) {
      const [other, isListed] = [far(formatIp(value)), value === first || value === last]
      t.is(new Talk(site, client, other, 443).opens(), isListed, other.ip)
      t.is(new Talk(site, other, server, 443).opens(), isListed, other.ip)
    }
  }
  for (const number of numbers) {
    const [app, db] = [endpointAt(number, 2), endpointAt(number, 3)]
    t.true(new Talk(site, app, db, 80).opens())
    t.true(new Talk(site, app, far('192.0.2.2'), 8000).opens())
    t.true(new Talk(site, far('44.1.1.1'), db, 443).opens())
  }
})

test('port ranges in one block are all prepared', async (t) => {
  const ranges = ['8000-8010', '8080-8090', '9000-14000', '15000-20000']
  const { site } = await open((plan) => {
    plan.container(client, { name: 'client' })
    plan.container(server, { policy: { ingress: ranges.map((range) => `client:${range}`) } })
  })
  const ends = ranges.flatMap((range) => range.split('-').map(Number))
  const tried = ends.flatMap((port) => [port - 1, port, port + 1])
  t.deepEqual(
    tried.filter((port) => new Talk(site, client, server, port).opens()),
    ends.flatMap((port, at) => (at % 2 === 0 ? [port, port + 1] : [port - 1, port])),
  )
})

for (const ct of [true, false])
  for (const port of ct ? [0, 8080] : [8080])
    test(`a pool member keeps its own traffic: port ${port}, ${ct ? 'ct' : 'flow state'}`, async (t) => {
      const { site, datapath } = await open(
        (plan) => {
          for (const endpoint of [client, server]) plan.container(endpoint)
          plan.vip('10.9.0.1', server, port)
        },
        { ct },
      )
      for (const address of ['1.1.1.1', '192.0.2.2', '223.1.1.1'])
        t.true(new Talk(site, server, far(address), 443).opens(), address)
      t.true(new Talk(site, client, server, 8080).opens())
      // The preparer's placeholder for all external addresses must not end up in a match.
      const placeholders = [...datapath.flows()].filter(({ key }) =>
        (['ipSrc', 'ipDst'] as const).some((name) => readField(key, name) >>> 8 === 0xc0_5863),
      )
      t.is(placeholders.length, 0)
      const needs = site.forwarder.preparation.dependenceOf(server.id)
      t.deepEqual(needs, ct ? [] : ['vips', 'server'])
    })

test('an idle connection does not need the agent after its rules have changed', async (t) => {
  const ports = (first: number) => ({ dstPorts: { is: { first, last: first } } })
  const { site, problems } = await open((plan) => {
    plan.group('web', ['accept', ports(80)], ['accept', ports(81)])
    plan.container(client)
    plan.container(server, { groups: ['web'] })
  })
  const talks = [80, 81].map((port) => new Talk(site, client, server, port))
  t.true(talks.every((talk) => talk.opens()))
  await site.change((plan) => plan.group('web', ['accept', ports(80)], ['accept', ports(82)]))
  problems()
  t.deepEqual(
    talks.map((talk) => talk.continues()),
    [true, false],
  )
})

test('a container that a bound leaves unprepared is named, and prepared when room returns', async (t) => {
  const crowd = Array.from({ length: 12 }, (_, at) => endpointAt(1, 10 + at))
  const { site, problems } = await open(
    (plan) => {
      for (const endpoint of crowd) plan.container(endpoint)
    },
    { flowLimit: 1_000 },
  )
  await site.change((plan) => {
    for (const endpoint of [client, server]) plan.container(endpoint)
  })
  const [problem] = problems()
  t.like(problem, { code: 'flows-unprepared', bound: 'flows' })
  t.true(problem?.code === 'flows-unprepared' && problem.ports.includes(server.id))
  t.deepEqual(site.forwarder.preparation.dependenceOf(server.id), ['flows'])
  t.false(new Talk(site, client, server, 80).opens())
  await site.change(({ draft }) => {
    for (const { id } of crowd.slice(2)) draft.delete('binding', id)
  })
  t.deepEqual(problems(), [])
  t.true(new Talk(site, client, server, 80).opens())
})

test('a list with too many ports is reported for its container only', async (t) => {
  const ingress = Array.from({ length: 100 }, (_, at) => `internet:${1000 + 100 * at}`)
  const { problems } = await open((plan) => {
    plan.container(server, { policy: { ingress } })
    addApplication(plan, 2)
  })
  t.deepEqual(problems(), [{ code: 'flows-unprepared', bound: 'ports', ports: [server.id] }])
})

test('`internet` is fully prepared beside other entries', async (t) => {
  const egress = ['10.7.0.0/24:81', 'api.example.com:80', 'internet/udp', 'internet:80']
  const { site, problems } = await open((plan) => {
    plan.container(client, { policy: { egress, ingress: ['192.168.7.0/24:80', 'internet:81'] } })
  })
  t.deepEqual(problems(), [])
  const opens = ([address, port]: readonly [string, number]) =>
    new Talk(site, client, far(address), port).opens()
  t.deepEqual(
    (
      [
        ['1.1.1.1', 80],
        ['10.7.0.1', 81],
        ['10.7.0.1', 80],
        ['172.16.0.1', 80],
      ] as const
    ).map(opens),
    [true, true, false, false],
  )
})

const range = ['any:8000-8100']
/** The agent tracks each connection on these paths, so no change of the list would prepare it. */
const tracked = [
  ['`internet` on an internal network', 'internal', { ingress: ['internet:81'] }],
  ['a port range on an internal network', 'internal', { ingress: range, egress: range }],
  ['a port range in NAT mode', 'nat', { ingress: range }],
  ['many subnets in NAT mode', 'nat', { egress: manySubnets(20).map((subnet) => `${subnet}:443`) }],
] as const

for (const [name, kind, policy] of tracked)
  for (const ct of [true, false])
    test(`${name} reaches no bound: ${ct ? 'ct' : 'flow state'}`, async (t) => {
      const site = await Site.open(
        (plan) => {
          plan.network(1, { 'com.docker.network.internal': kind === 'internal' })
          const network = plan.draft.get('network', 'n1') ?? t.fail()
          const options = { ...network.options, [gatewayModeKeys[4]]: 'nat' }
          if (kind === 'internal') plan.draft.put('network', { ...network, options })
          plan.container(client, { policy })
          const foreign = new Set(kind === 'nat' ? ['10.1.0.0/24'] : [])
          planUplinks(plan.draft, 'h', [], { retained: new Set(), foreign })
        },
        memoryWorld(new MemoryDatapath({ guard: true, ct })),
      )
      while (site.forwarder.prepare());
      t.is(site.store.list('uplink')[0]?.egress?.subnets[0]?.mode, kind === 'nat' ? kind : 'routed')
      t.deepEqual(site.forwarder.status().problems, [])
    })

test('the start of an application does not prepare the others again', async (t) => {
  t.is(await simulationsBeside(40), await simulationsBeside(5))
})
