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
  const apply = (text: string, dryRun = false) => {
    writeFileSync(file, text)
    return applyFile({ socketPath }, { file, dryRun })
  }
  const rules = () =>
    store
      .list('rule')
      .toSorted((a, b) => a.position - b.position)
      .map(({ condition, action }) => `${condition?.dstPorts?.is.first ?? '*'} ${action.kind}`)
  return { apply, rules, store, file }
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
