/** Tests of `midonet cli apply`. */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { applyFile } from '../../cli/shell/apply.ts'
import { startAgent } from '../driver/agent.ts'

async function world(t: ExecutionContext) {
  const { apiSocketPath: socketPath, store } = await startAgent(t)
  const file = join(mkdtempSync(join(tmpdir(), 'midonet-apply-')), 'rules')
  const warnings: string[] = []
  const apply = (text: string, dryRun = false) => {
    writeFileSync(file, text)
    warnings.length = 0
    return applyFile({ socketPath }, { file, dryRun, report: (message) => warnings.push(message) })
  }
  const rules = () =>
    store
      .list('rule')
      .toSorted((a, b) => a.position - b.position)
      .map(({ condition, action }) => `${condition?.dstPorts?.is.first ?? '*'} ${action.kind}`)
  return { apply, rules, store, file, warnings }
}

const shop = `
# who may reach the shop
chain create name shop
chain shop add rule proto tcp dst-port 443 type accept
chain shop add rule proto tcp dst-port 80 type accept
ip-address-group create name admins
ip-address-group admins add ip address 192.0.2.7
chain shop add rule ip-address-group-src admins proto tcp dst-port 22 type accept
`

test('apply creates the rules in file order, and a second run changes nothing', async (t) => {
  const { apply, rules, store } = await world(t)
  const said = await apply(shop)
  t.is(said.length, 5, said.join('\n'))
  t.true(
    said.some((line) => /^add rule .*dst-port 443.* \(chain shop\)$/.test(line)),
    said.join('\n'),
  )
  t.deepEqual(rules(), ['443 accept', '80 accept', '22 accept'])
  const { revision } = store
  t.deepEqual(await apply(shop), [])
  t.is(store.revision, revision, 'nothing is written')
})

test('removing a line deletes its rule, and the other rules keep their ids', async (t) => {
  const { apply, rules, store } = await world(t)
  await apply(shop)
  const before = new Map(
    store.list('rule').map((rule) => [rule.condition?.dstPorts?.is.first, rule.id]),
  )
  const said = await apply(shop.replace(/.*dst-port 443.*\n/, ''))
  t.true(
    said.some((line) => /^remove rule .*dst-port 443/.test(line)),
    said.join('\n'),
  )
  t.deepEqual(rules(), ['80 accept', '22 accept'])
  for (const { id, condition } of store.list('rule'))
    t.is(before.get(condition?.dstPorts?.is.first), id)
})

test('a dry run reports the changes without applying them', async (t) => {
  const { apply, store } = await world(t)
  const { revision } = store
  t.is((await apply(shop, true)).length, 5)
  t.is(store.revision, revision)
})

test('an error names the file and the line, and nothing is applied', async (t) => {
  const { apply, store, file } = await world(t)
  const { revision } = store
  await t.throwsAsync(apply(`${shop}chain shop add rule prot tcp type accept\n`), {
    message: `${file}: line 9: Syntax error at: prot tcp type accept (did you mean proto?)`,
  })
  await t.throwsAsync(apply(`${shop}delete chain shop\n`), { message: /line 9: .*not delete/ })
  await t.throwsAsync(apply('router create\n'), { message: /line 1: the router has no name/ })
  t.is(store.revision, revision)
})

test('apply updates objects that differ and leaves unrelated objects alone', async (t) => {
  const { apply, store } = await world(t)
  await store.transact((draft) => {
    draft.put('chain', { id: 'other', name: 'other' })
    draft.put('rule', { id: 'kept', chain: 'other', position: 1, action: { kind: 'drop' } })
    draft.put('chain', { id: 'c', name: 'shop' })
    draft.put('rule', { id: 'old', chain: 'c', position: 5, action: { kind: 'drop' } })
  })
  const said = await apply(`${shop}chain create name shop observe true\n`)
  t.true(said.includes('change chain shop: observe true'), said.join('\n'))
  t.is(store.get('rule', 'old'), undefined)
  t.not(store.get('rule', 'kept'), undefined)
  t.true(store.get('chain', 'c')?.observes)
})

/** Returns a file with one chain whose rules accept `count` ports. */
function manyRules(count: number, protocol = 'tcp'): string {
  const rules = Array.from(
    { length: count },
    (_, at) => `chain big add rule proto ${protocol} dst-port ${at + 1} type accept`,
  )
  return ['chain create name big', ...rules].join('\n')
}

test('apply replaces 10,000 rules in one transaction', async (t) => {
  const { apply, rules, store } = await world(t)
  const { revision } = store
  await apply(manyRules(10_000, 'udp'))
  t.is((await apply(manyRules(10_000))).length, 20_000)
  t.is(store.revision, revision + 2)
  t.deepEqual(
    rules(),
    Array.from({ length: 10_000 }, (_, at) => `${at + 1} accept`),
  )
})

test("a dry run and the real run both state the store's limit", async (t) => {
  const { apply, store } = await world(t)
  Object.assign(store, { changesMax: 100 })
  for (const dryRun of [true, false])
    await t.throwsAsync(apply(manyRules(100), dryRun), {
      message: /the file has 101 changes, but the limit of one transaction is 100/,
    })
  await t.throwsAsync(apply(manyRules(5000)), {
    message: /at least 5000 changes, but the limit .* is 100;/,
  })
  t.is((await apply(manyRules(99))).length, 100)
})

test('a dry run fails like the real run, with the line that the agent rejected', async (t) => {
  const { apply, store, file } = await world(t)
  const { revision } = store
  for (const [line, problem] of [
    [
      'chain shop add rule dst-port 90-80 type drop',
      'rule: condition.dstPorts: last is before first',
    ],
    ['chain shop add rule src 10.0.0.256 type drop', 'rule: condition.src.is: must be'],
    ['chain create name café', 'chain: name: must be 1 to 63 ASCII letters'],
    ['ip-address-group admins add ip address 10.0.0.0/8', 'address 10.0.0.0/8 is not'],
  ])
    for (const dryRun of [true, false]) {
      const error = await t.throwsAsync(
        apply(`${shop}${line}\nchain shop add rule pos 1 type continue`, dryRun),
      )
      t.true(error.message.startsWith(`${file}: line 9: ${problem}`), error.message)
    }
  t.is(store.revision, revision)
})

test('apply warns about useless rules and about a file without commands', async (t) => {
  const { apply, warnings, file } = await world(t)
  await apply(`${shop}chain shop add rule type drop`)
  t.deepEqual(warnings, [])
  await apply(
    `${shop}chain shop add rule proto tcp dst-port 80,443 type drop\nchain shop add rule proto tcp dst-port 443 src ::1 type accept`,
  )
  t.is(warnings.length, 1)
  t.regex(warnings[0] ?? '', /line 10: warning: this rule never matches, because rule 4 /)
  t.deepEqual(await apply('# nothing\n\n'), [])
  t.deepEqual(warnings, [`${file}: warning: the file has no commands`])
})

test('apply is idempotent for port lists, security groups and load balancers', async (t) => {
  const { apply, store } = await world(t)
  const text = `chain create name web
    chain web add rule ip-address-group-src web proto tcp dst-port 80,443,8000-8099 type accept
    health-monitor create name tcp
    load-balancer create name front
    load-balancer front create pool name p
    load-balancer front pool p set health-monitor tcp
    load-balancer front pool p create member address 10.3.0.2 protocol-port 80
    load-balancer front pool p create vip address 203.0.113.7 protocol-port 80 publish 8080`
  t.regex((await apply(text)).join('\n'), /dst-port 80,443,8000-8099 ip-address-group-src web /)
  await store.transact((draft) => {
    for (const member of draft.list('poolMember'))
      draft.put('poolMember', { ...member, status: 'active' })
  })
  t.deepEqual(await apply(text), [])
  t.is((await apply(text.replace('10.3.0.2', '10.3.0.2 weight 2'))).length, 1)
  t.like(store.list('poolMember'), [{ weight: 2, status: 'active' }])
})

test('apply replaces the addresses of the families that the file lists', async (t) => {
  const { apply, store } = await world(t)
  const addresses = ['10.0.0.1', '10.0.0.2', 'fd00::1']
  await store.transact((draft) => draft.put('addressGroup', { id: 'g', name: 'g', addresses }))
  await apply(
    'ip-address-group g add ipv4 address 10.0.0.3\nip-address-group g add ipv4 address 10.0.0.2',
  )
  t.deepEqual(store.get('addressGroup', 'g')?.addresses.toSorted(), [
    '10.0.0.2',
    '10.0.0.3',
    'fd00::1',
  ])
  await apply('ip-address-group g add ip address 10.0.0.3')
  t.deepEqual(store.get('addressGroup', 'g')?.addresses, ['10.0.0.3'])
})
