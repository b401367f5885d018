/** The safeguards of the CLI: id prefixes, reports of deletions, warnings, and names in place of ids. */
import test, { type ExecutionContext } from 'ava'
import { Client } from '../../cli/client.ts'
import { dockerId, endpointBody, hostId, networkBody, startAgent } from '../driver/agent.ts'
import { openSession } from './bench.ts'

/** Opens a session as a script has it. `reported` runs a line and returns its standard error. */
async function world(t: ExecutionContext) {
  const agent = await startAgent(t)
  const client = new Client({ socketPath: agent.apiSocketPath })
  t.teardown(() => client.close())
  const messages: string[] = []
  const { run } = openSession(client, false, { report: (message) => messages.push(message) })
  const reported = async (line: string) => {
    messages.length = 0
    t.notRegex(await run(line), /^error/, line)
    return messages.join('\n').replaceAll(/[0-9a-f]{8}-[0-9a-f-]{27}/g, 'ID')
  }
  return { ...agent, run, reported, named: openSession(client, false, { names: true }).run }
}

/** Adds the network `shop` with the containers `web` (10.3.0.2) and `db` (10.3.0.3). */
async function worldWithContainers(t: ExecutionContext) {
  const all = await world(t)
  const [id, options] = [dockerId(1), { 'org.midonet.router': 'shop' }]
  await all.store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  await all.call('NetworkDriver.CreateNetwork', networkBody({ id, subnet: '10.3.0.0/24', options }))
  for (const [at, name] of ['web', 'db'].entries()) {
    const endpoint = dockerId(0x10000 * (at + 1))
    await all.call(
      'NetworkDriver.CreateEndpoint',
      endpointBody(id, endpoint, `10.3.0.${at + 2}/24`),
    )
    await all.store.transact((draft) =>
      draft.put('dockerName', { id: endpoint, host: hostId, names: [name] }),
    )
  }
  return all
}

test('a unique id prefix selects an object, and an ambiguous one lists the candidates', async (t) => {
  const { run, store } = await world(t)
  await store.transact((draft) => {
    draft.put('chain', { id: 'abcd1111', name: 'first' })
    draft.put('chain', { id: 'abcd2222' })
    draft.put('chain', { id: 'security-group:web', name: 'abcd1' })
    draft.put('router', { id: 'beef0001', adminUp: true })
    draft.put('rule', {
      id: '777fa90d-61b2',
      chain: 'abcd1111',
      position: 1,
      action: { kind: 'drop' },
    })
    draft.put('rule', { id: '2000aaaa', chain: 'abcd1111', position: 2, action: { kind: 'drop' } })
  })
  t.is(await run('chain abcd11 show name'), 'first')
  t.is(await run('chain abcd1 show'), 'chain security-group:web name abcd1', 'a name comes first')
  t.is(
    await run('chain abcd delete'),
    'error 1: chain abcd is ambiguous: 2 objects match; use one of these ids: abcd1111 (first), abcd2222',
  )
  t.regex(await run('chain security delete'), /^error 1: chain security not found/)
  t.is(
    await run('chain abcd1111 rule 7f show'),
    'error 1: rule 7f not found; an id prefix needs at least 4 characters',
  )
  t.is(await run('router beef set infilter abcd2; router beef show infilter'), 'abcd2222')
  for (const position of ['2', '2000'])
    t.regex(await run(`chain first delete rule ${position}`), /not found; .* delete rule pos 2/)
  t.is(await run('chain first delete rule 777fa90d-61b'), '')
  t.deepEqual(
    store.list('rule').map(({ id }) => id),
    ['2000aaaa'],
  )
})

test('a deletion selects by attributes and reports what it removed', async (t) => {
  const { run, reported, store } = await world(t)
  await run('chain create name c')
  for (const port of [22, 80, 443])
    await run(`chain c add rule proto tcp dst-port ${port} type accept`)
  t.is(
    await reported('chain c delete rule pos 2'),
    'removed rule ID pos 2 type accept proto tcp dst-port 80 (chain c)',
  )
  t.is(await run('chain c delete rule pos 2'), 'error 1: no rule matches pos 2')
  t.regex(
    await run('chain c delete rule proto tcp'),
    /^error 1: rule proto tcp is ambiguous: 2 objects match/,
  )
  const kept = store.list('rule').find(({ position }) => position === 1)
  t.is(await run(`chain c delete rule ${kept?.id} pos 3`), 'error 1: no rule matches pos 3')
  t.is(await reported('delete chain c'), 'removed chain ID name c, and its 2 rules')
  await run('ip-address-group create name g; ip-address-group g add ip address 10.0.0.1')
  t.is(
    await reported('ip-address-group g delete ip address 10.0.0.1'),
    'removed ip address 10.0.0.1 (ip-address-group g)',
  )
})

/** The existing rules in order, the new rule, and its warning. */
const orders: readonly (readonly [readonly string[], string, RegExp | undefined])[] = [
  [
    ['proto tcp dst-port 80 type accept'],
    'type drop',
    /hides rule 2 \(type accept proto tcp dst-port 80\), .* set pos 3$/,
  ],
  [
    ['dst-port 80,443 type accept', 'dst-port 22 type accept'],
    'dst-port 80-500 type drop',
    /hides rule 2 \([^)]*\), which/,
  ],
  [['src 10.1.2.0/24 type accept'], 'src !10.2.0.0/16 type drop', /hides rule 2/],
  [['type drop'], 'pos 2 proto udp type accept', /never matches, because rule 1 \(type drop\)/],
  [['type accept'], 'dst 10.3.0.0/24 type accept', /has no effect, because rule 2 \(type accept\)/],
  [['dst 10.4.0.0/24 type drop', 'type accept'], 'dst 10.3.0.0/24 type accept', /has no effect/],
  [['type drop'], 'proto tcp dst-port 80 type accept', undefined],
  [['type accept'], 'dst !10.3.0.0/24 type drop', undefined],
  [['proto tcp type drop', 'type accept'], 'dst 10.3.0.0/24 type accept', undefined],
  [['type accept'], 'flow fwd-flow type accept', undefined],
  [['dst-port 80,443 type accept'], 'dst-port 80 type drop', undefined],
  [['src fd00::/64 type accept'], 'src 0.0.0.0/0 type drop', undefined],
  [['proto tcp type accept'], 'type continue', undefined],
  [['proto tcp type accept'], 'proto tcp inverted true type drop', undefined],
  [['proto tcp type accept'], 'fragment-policy header type drop', undefined],
  [
    ['type dnat target 10.0.0.1 action continue', 'dst 10.0.0.1 type accept'],
    'dst 10.0.0.1 type drop',
    undefined,
  ],
]

test('a new rule gets a warning exactly if it hides a rule, is hidden, or has no effect', async (t) => {
  const { run, reported } = await world(t)
  for (const [at, [existing, added, warning]] of orders.entries()) {
    await run(`chain create name chain-${at}`)
    for (const rule of existing.toReversed()) await run(`chain chain-${at} add rule ${rule}`)
    t.regex(
      await reported(`chain chain-${at} add rule ${added}`),
      warning ?? /^$/,
      `${added} before ${existing}`,
    )
  }
})

test('lists of ports are stored, listed, changed and validated', async (t) => {
  const { run } = await world(t)
  await run('chain create name c')
  const id = await run(
    'chain c add rule proto tcp src-port !1-1023,2049 dst-port 80,443 type accept',
  )
  t.is(
    await run('chain c list rule'),
    `rule ${id} pos 1 type accept proto 6 src-port !1-1023,2049 dst-port 80,443`,
  )
  t.is(await run(`set chain c rule ${id} dst-port 22; show chain c rule ${id} dst-port`), '22')
  for (const ports of [
    '80,',
    '80,,443',
    '80-',
    '80,http',
    '80,70000',
    '80,9-8',
    Array(65).fill(1).join(),
  ])
    t.regex(await run(`chain c add rule dst-port ${ports} type accept`), /^error/, ports)
})

test('a rule can name a security group that has no members yet', async (t) => {
  const { run, reported, named, store } = await world(t)
  await run('chain create name web; chain create name db')
  const rule = 'chain db add rule ip-address-group-src web ip-address-group-dst !web proto tcp'
  t.regex(await run(`${rule} dst-port 70000 type accept`), /^error 1/)
  t.deepEqual(store.list('addressGroup'), [], 'a rejected rule creates no group')
  t.regex(await reported(`${rule} type accept`), /^created ip-address-group web /)
  t.regex(
    await named('chain db list rule'),
    / proto tcp ip-address-group-src web ip-address-group-dst !web$/,
  )
  t.regex(
    await run('chain db list rule'),
    RegExp(` proto 6 ip-address-group-src ${store.list('addressGroup')[0]?.id} `),
  )
  t.regex(
    await run('chain db add rule ip-address-group-src wbe type accept'),
    /not found; .*"chain create name wbe"/,
  )
  t.regex(
    await run('chain db add rule src web type accept'),
    /^error 1: .* use ip-address-group-src web$/,
  )
})

test('a name that would resolve to another object is not printed', async (t) => {
  const { run, named } = await world(t)
  await run('chain create name other')
  const id = await run('chain create name chain0')
  await run(`router create name r infilter ${id} outfilter other`)
  t.is(await named('router r show infilter'), id)
  t.is(await named('router r show outfilter'), 'other')
})

test("a setting on a container's port warns that a restart loses it", async (t) => {
  const { run, reported } = await worldWithContainers(t)
  await run('chain create name c; qos-policy create name slow; port-group create name g')
  for (const [line, remedy] of [
    ['port web set qos-policy slow', 'org.midonet.egress-rate'],
    ['port web set infilter c', 'org.midonet.security-groups'],
    ['port-group g add member port web', 'org.midonet.security-groups'],
    ['mirror create port web point in to-port db', "network's bridge"],
    ['tracerequest create port web', "network's bridge"],
  ] as const)
    t.regex(
      await reported(line),
      RegExp(`^warning: this \\S+ does not survive a restart of container web.*${remedy}`),
    )
  t.is(await reported('port web clear infilter'), '')
  t.is(await reported('router shop set infilter c'), '')
})

test('pool members are given by container, and a VIP is published on host ports', async (t) => {
  const { run, reported, named, store } = await worldWithContainers(t)
  await run('load-balancer create name front router shop; load-balancer front create pool name p')
  const pool = 'load-balancer front pool p'
  t.is(await reported(`${pool} add member container db protocol-port 80`), '')
  t.like(store.list('poolMember')[0], { container: 'db', endpoint: dockerId(0x20000) })
  t.regex(await run(`${pool} list member`), / address 10.3.0.3 protocol-port 80 /)
  t.regex(await named(`${pool} list member`), / address 10.3.0.3 container db protocol-port 80 /)
  t.regex(await run(`${pool} add member address web protocol-port 80`), /use container web$/)
  t.regex(
    await reported(`${pool} delete member container db`),
    /^removed member ID address 10.3.0.3 /,
  )

  await run(`${pool} add vip name v address 203.0.113.7 protocol-port 80 publish 8080,8081`)
  await run(`${pool} vip v set protocol-port 81`)
  t.deepEqual(store.list('vip')[0]?.published, [
    { hostPort: 8080, port: 81 },
    { hostPort: 8081, port: 81 },
  ])
  t.is(await run(`${pool} vip v show publish`), '8080,8081')
  t.regex(await run(`${pool} vip v set publish 8080:80`), /^error 2: .*listens on port 81/)
  await run(`${pool} vip v clear publish`)
  t.is(store.list('vip')[0]?.published, undefined)
})
