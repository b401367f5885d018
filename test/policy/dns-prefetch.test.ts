/** The schedule of the agent's own lookups, and the judgment of reverse lookups. */
import test, { type ExecutionContext } from 'ava'
import { buildQuery, readAnswer } from '../../policy/dns/message.ts'
import { limits, Prefetcher, prefetchedNames } from '../../policy/dns/prefetch.ts'
import { ConnectedPeers, listsAddress, reversedAddress } from '../../policy/dns/reverse.ts'
import { parseList } from '../../topology/policy/list.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const query = buildQuery(0, 'a.test', 1, false)
const empty = readAnswer(Buffer.from(query).fill(0x80, 2, 3), query)
const egress = (list: string) => ({ egress: parseList(list, 'egress') })

function start(t: ExecutionContext, known: readonly string[] = []) {
  const clock = new VirtualClock()
  const asked: string[] = []
  const server = { answer: (_endpoint: string) => Promise.resolve(empty) }
  const prefetcher = new Prefetcher(scopeOf(t, { clock }), {
    ask: (endpoint, name, type) => {
      asked.push(`${endpoint} ${name} ${type}`)
      return server.answer(endpoint)
    },
    open: () => true,
    knownNames: () => new Set(known),
  })
  const after = (ms: number) => clock.advance(ms).then(() => asked.splice(0))
  return { prefetcher, server, after }
}

test('only exact names of an enforced list are looked up, and those without a check first', (t) => {
  const checked = Array.from({ length: 40 }, (_, at) => `n${at}.test:443`).join(' ')
  const names = prefetchedNames(egress(`${checked} *.wide.test:80 db.test:6379 db.test:80 db:80`))
  t.deepEqual([names.length, ...names.slice(0, 2)], [limits.names, 'db.test', 'n0.test'])
  t.deepEqual(prefetchedNames({ ...egress('db.test:6379'), observes: true }), [])
})

test('a name is looked up at the start, periodically, and soon after a denial', async (t) => {
  const { prefetcher, after } = start(t, ['stored.test'])
  prefetcher.follow('e', ['a.test', 'stored.test'], ['16.0.0.1'])
  t.deepEqual(await after(1), ['e a.test 1'])
  prefetcher.follow('e', ['a.test', 'b.test'], ['16.0.0.1'])
  t.deepEqual(await after(1), ['e b.test 1'])
  for (let left = 5; left > 0; left--) prefetcher.noteDenied('e')
  t.deepEqual(await after(limits.deniedMs - 100), [])
  t.is((await after(200)).length, 2)
  t.deepEqual(await after(limits.refreshMs - 200), [])
  t.is((await after(300)).length, 2)
  prefetcher.forget('e')
  t.deepEqual(await after(2 * limits.refreshMs), [])
})

test('a failed lookup is repeated, and holds up no other container', async (t) => {
  const { prefetcher, server, after } = start(t)
  server.answer = (endpoint) =>
    endpoint === 'stuck' ? new Promise(() => {}) : Promise.resolve(undefined)
  const many = Array.from({ length: limits.names }, (_, at) => `n${at}.test`)
  prefetcher.follow('stuck', many, ['16.0.0.1', 'fd00::1'])
  t.is((await after(1)).length, limits.perEndpoint)
  prefetcher.follow('e', ['a.test'], ['fd00::2'])
  t.deepEqual(await after(3_100), ['e a.test 28', 'e a.test 28', 'e a.test 28'])
})

test('a reverse name stands for one whole address', (t) => {
  t.is(reversedAddress('5.0.0.11.in-addr.arpa'), '11.0.0.5')
  t.is(reversedAddress(`1.${'0.'.repeat(23)}8.b.d.0.1.0.0.2.ip6.arpa`), '2001:db8::1')
  for (const name of [
    '0.0.11.in-addr.arpa',
    'data.5.0.0.11.in-addr.arpa',
    '999.0.0.11.in-addr.arpa',
  ])
    t.is(reversedAddress(name), undefined, name)
})

test('a wide ingress entry does not allow the reverse lookups of all its addresses', (t) => {
  const ingress = (list: string) => ({ ingress: parseList(list, 'ingress') })
  t.true(listsAddress(ingress('11.0.0.0/16:80'), '11.0.0.5'))
  t.true(listsAddress(egress('11.0.0.0/8:80'), '11.0.0.5'))
  for (const list of ['11.0.0.0/8:80', 'any:80', '11.0.0.6'])
    t.false(listsAddress(ingress(list), '11.0.0.5'), list)
})

test('concurrent questions share a search, and a slow one is not repeated at once', async (t) => {
  const clock = new VirtualClock()
  const sizes: number[] = []
  const peers = new ConnectedPeers(scopeOf(t, { clock }), async (pairs) => {
    sizes.push(pairs.length)
    return { found: pairs.map(({ address }) => address === 'near'), spentMs: 100 }
  })
  const ask = async (...addresses: readonly string[]) => {
    const found = Promise.all(addresses.map((address) => peers.has({ port: 'e', address })))
    await clock.advance(1_000)
    return found
  }
  t.deepEqual(await ask('near', 'far'), [true, false])
  t.deepEqual(await ask('far'), [false])
  t.deepEqual(await ask('far'), [undefined])
  t.deepEqual(sizes, [2, 1])
})
