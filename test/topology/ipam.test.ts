/** Allocation of pools and addresses. */
import test from 'ava'
import { TopologyError } from '../../topology/error.ts'
import {
  type PoolRequest,
  releaseAddress,
  releasePool,
  requestAddress,
  requestPool,
} from '../../topology/ipam.ts'
import { lowestFree } from '../../topology/lowest-address.ts'
import type { Pool } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { addHost, addNetwork } from '../cluster/cluster-world.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

const space = 'local'

async function run<T>(store: Store, work: Parameters<typeof store.transact<T>>[0]): Promise<T> {
  return (await store.transact(work)).value
}

async function storeWithPool(
  request: Omit<PoolRequest, 'space'>,
): Promise<{ readonly store: Store; readonly pool: Pool }> {
  const store = await openMemoryStore()
  return { store, pool: await run(store, (draft) => requestPool(draft, { space, ...request })) }
}

function take(store: Store, pool: Pool, address?: string): Promise<string> {
  return run(store, (draft) => requestAddress(draft, pool.id, { address }))
}

async function takeMany(store: Store, pool: Pool, count: number): Promise<readonly string[]> {
  const taken: string[] = []
  for (let done = 0; done < count; done += 1) taken.push(await take(store, pool))
  return taken
}

test("a pool's id is derived from its address space and subnet", async (t) => {
  const { pool } = await storeWithPool({ subnet: '10.1.0.0/24', range: '10.1.0.64/26' })
  t.deepEqual(pool, {
    id: 'local_10.1.0.0-24',
    space,
    subnet: '10.1.0.0/24',
    range: '10.1.0.64/26',
    references: 1,
  })
  const v6 = await storeWithPool({ subnet: 'FD00:9:0::/64', v6: true })
  t.is(v6.pool.id, 'local_fd00:9::-64')
  t.is(v6.pool.subnet, 'fd00:9::/64')
})

test('a pool is shared between requests, and deleted with the last release', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24' })
  const again = await run(store, (draft) => requestPool(draft, { space, subnet: '10.1.0.0/24' }))
  t.deepEqual(again, { ...pool, references: 2 })
  await take(store, pool)

  await run(store, (draft) => releasePool(draft, pool.id))
  t.is(store.get('pool', pool.id)?.references, 1)
  t.is(store.list('address').length, 1)
  await run(store, (draft) => releasePool(draft, pool.id))
  await run(store, (draft) => releasePool(draft, pool.id))
  t.deepEqual(store.list('pool'), [])
  t.deepEqual(store.list('address'), [])
})

test('two hosts that release a shared pool at once delete it, in every order of their calls', async (t) => {
  const id = 'midonet-local_10.3.0.0-24'
  // Each host releases the gateway and then the pool, while both networks still exist.
  for (const order of ['1122', '1212', '1221', '2112', '2121', '2211']) {
    const store = await openMemoryStore()
    await run(store, (draft) => {
      for (const host of ['h1', 'h2']) {
        addHost(draft, host)
        addNetwork(draft, host, 'shop', 3)
      }
      for (const [at, digit] of [...order].entries())
        if (order.indexOf(digit) === at) releaseAddress(draft, id, '10.3.0.1', `h${digit}`)
        else releasePool(draft, id, `h${digit}`)
    })
    t.deepEqual([store.list('pool'), store.list('address')], [[], []], order)
  }
})

test('subnets may overlap only in different address spaces', async (t) => {
  const { store } = await storeWithPool({ subnet: '10.1.0.0/24' })
  const wider = (other: string) =>
    run(store, (draft) => requestPool(draft, { space: other, subnet: '10.1.0.0/16' }))
  await t.throwsAsync(wider(space), {
    code: 'CONFLICT',
    message: /10\.1\.0\.0\/16 overlaps with 10\.1\.0\.0\/24 .*choose another subnet/,
  })
  t.is((await wider('other')).id, 'other_10.1.0.0-16')
})

test('a pool has a single allocation range', async (t) => {
  const { store } = await storeWithPool({ subnet: '10.1.0.0/24', range: '10.1.0.64/26' })
  const all = run(store, (draft) => requestPool(draft, { space, subnet: '10.1.0.0/24' }))
  await t.throwsAsync(all, { code: 'CONFLICT', message: /already allocates from 10\.1\.0\.64\/26/ })
})

const senseless: readonly (readonly [Omit<PoolRequest, 'space'>, RegExp])[] = [
  [{ subnet: 'none' }, /subnet none is not a valid subnet/],
  [{ subnet: '10.1.0.7/24' }, /has host bits; use 10\.1\.0\.0\/24/],
  [{ subnet: '10.1.0.0/24', v6: true }, /is not IPv6/],
  [{ subnet: 'fd00::/64', v6: false }, /is not IPv4/],
  [{ subnet: '10.1.0.0/24', range: '10.2.0.0/25' }, /not within 10\.1\.0\.0\/24/],
  [{ subnet: '10.1.0.0/24', range: 'fd00::/64' }, /not within/],
  [{ range: '10.2.0.0/25' }, /a range needs a subnet/],
]

for (const [request, message] of senseless) {
  test(`an invalid pool request is rejected: ${JSON.stringify(request)}`, async (t) => {
    await t.throwsAsync(storeWithPool(request), { code: 'INVALID', message })
  })
}

test('a chosen subnet overlaps neither a pool nor an avoided network', async (t) => {
  const { store, pool } = await storeWithPool({})
  const choose = (request: Omit<PoolRequest, 'space'>) =>
    run(store, (draft) => requestPool(draft, { space, ...request }).subnet)
  t.is(pool.subnet, '172.30.0.0/24')
  t.is(await choose({}), '172.30.1.0/24')
  t.is(await choose({ avoid: ['172.30.2.9/32', '172.30.0.0/22', 'fd00::/8'] }), '172.30.4.0/24')
  t.is(await choose({}), '172.30.2.0/24')
  t.is(await choose({ avoid: ['172.16.0.0/12'] }), '10.64.0.0/24')
  t.is(await choose({ v6: true }), 'fd6d:6964:6f00::/64')
  t.is(await choose({ v6: true }), 'fd6d:6964:6f00:1::/64')
  const none = choose({ avoid: ['0.0.0.0/0'] })
  await t.throwsAsync(none, { code: 'INVALID', message: /specify one with --subnet/ })
})

test('the network and broadcast addresses are never allocated', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/29' })
  t.deepEqual(
    await takeMany(store, pool, 6),
    [1, 2, 3, 4, 5, 6].map((last) => `10.1.0.${last}`),
  )
  await t.throwsAsync(take(store, pool), {
    code: 'INVALID',
    message: /all addresses .* are in use/,
  })
  for (const address of ['10.1.0.0', '10.1.0.7']) {
    await t.throwsAsync(take(store, pool, address), {
      code: 'INVALID',
      message: /not a valid host address/,
    })
  }
})

test('all addresses of a subnet with one or two addresses are usable', async (t) => {
  const two = await storeWithPool({ subnet: '10.1.0.0/31' })
  t.deepEqual(await takeMany(two.store, two.pool, 2), ['10.1.0.0', '10.1.0.1'])
  const one = await storeWithPool({ subnet: 'fd00::7/128' })
  t.is(await take(one.store, one.pool), 'fd00::7')
  await t.throwsAsync(take(one.store, one.pool), { code: 'INVALID' })
})

test('dynamic addresses come from the range, and static addresses from the entire subnet', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24', range: '10.1.0.0/30' })
  t.deepEqual(await takeMany(store, pool, 3), ['10.1.0.1', '10.1.0.2', '10.1.0.3'])
  await t.throwsAsync(take(store, pool), { code: 'INVALID', message: /10\.1\.0\.0\/30/ })
  t.is(await take(store, pool, '10.1.0.254'), '10.1.0.254')
})

test('an address that is in use or outside the pool is rejected', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24' })
  t.is(await take(store, pool, '10.1.0.9'), '10.1.0.9')
  await t.throwsAsync(take(store, pool, '10.1.0.9'), {
    code: 'CONFLICT',
    message: /10\.1\.0\.9 is already in use/,
  })
  for (const address of ['10.2.0.9', 'fd00::9', 'x']) {
    await t.throwsAsync(take(store, pool, address), { code: 'INVALID', message: /is not in/ })
  }
  const nowhere = run(store, (draft) => requestAddress(draft, 'none'))
  await t.throwsAsync(nowhere, { code: 'MISSING_REFERENCE', message: /request the pool first/ })
})

test('an IPv6 address is in use in all of its text forms', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: 'fd00:9::/64' })
  t.is(await take(store, pool, 'FD00:9:0::0005'), 'fd00:9::5')
  await t.throwsAsync(take(store, pool, 'fd00:9::5'), { code: 'CONFLICT' })
  await run(store, (draft) => releaseAddress(draft, pool.id, 'fd00:0009::05'))
  t.is(await take(store, pool, 'fd00:9::5'), 'fd00:9::5')
})

test('a gateway address is flagged', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24' })
  const given = await run(store, (draft) => requestAddress(draft, pool.id, { gateway: true }))
  t.deepEqual(store.list('address'), [
    { id: 'local_10.1.0.0-24_10.1.0.1', pool: pool.id, address: given, gateway: true },
  ])
})

test('a released address is not reused until the pool wraps around', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/29' })
  await takeMany(store, pool, 3)
  await run(store, (draft) => releaseAddress(draft, pool.id, '10.1.0.2'))
  await run(store, (draft) => releaseAddress(draft, pool.id, '10.1.0.2'))
  t.deepEqual(await takeMany(store, pool, 4), ['10.1.0.4', '10.1.0.5', '10.1.0.6', '10.1.0.2'])
})

test('allocation does not scan large pools', async (t) => {
  const start = process.cpuUsage()
  for (const [subnet, first] of [
    ['10.0.0.0/8', '10.0.0.1'],
    ['fd00::/64', 'fd00::1'],
    ['fd00::/8', 'fd00::1'],
  ] as const) {
    const { store, pool } = await storeWithPool({ subnet })
    t.is(await take(store, pool), first)
  }
  // CPU time is independent of other load. A scan would take hours.
  t.true(process.cpuUsage(start).user < 2_000_000)
})

test('100 concurrent requests get 100 different addresses', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24' })
  const given = await Promise.all(Array.from({ length: 100 }, () => take(store, pool)))
  t.is(new Set(given).size, 100)
})

const step = fc.oneof(
  { weight: 4, arbitrary: fc.constant({ kind: 'take' } as const) },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant('ask' as const), host: fc.nat(40) }) },
  { weight: 3, arbitrary: fc.record({ kind: fc.constant('free' as const), host: fc.nat(40) }) },
)
const subnets = [
  { subnet: '10.1.0.0/28', prefix: '10.1.0.', base: 10, hosts: [1, 14] },
  { subnet: 'fd00::/124', prefix: 'fd00::', base: 16, hosts: [1, 15] },
] as const

for (const { subnet, prefix, base, hosts } of subnets) {
  const [low, high] = hosts
  test(`random requests and releases never allocate an address of ${subnet} twice`, async (t) => {
    const play = fc.asyncProperty(fc.array(step, { maxLength: 60 }), async (steps) => {
      const { store, pool } = await storeWithPool({ subnet })
      const taken = new Set<string>()
      const outcome = async (address?: string) =>
        take(store, pool, address).catch((error: unknown) => {
          if (error instanceof TopologyError) return error.code
          throw error
        })
      for (const step of steps) {
        const text = step.kind === 'take' ? undefined : `${prefix}${step.host.toString(base)}`
        if (step.kind === 'free') {
          await run(store, (draft) => releaseAddress(draft, pool.id, text ?? ''))
          taken.delete(text ?? '')
          continue
        }
        const got = await outcome(text)
        const full = taken.size > high - low
        const outside = step.kind === 'ask' && (step.host < low || step.host > high)
        if (step.kind === 'take' ? full : outside) t.is(got, 'INVALID')
        else if (text !== undefined && taken.has(text)) t.is(got, 'CONFLICT')
        else {
          t.false(taken.has(got))
          if (text !== undefined) t.is(got, text)
          taken.add(got)
        }
      }
      t.deepEqual(
        store
          .list('address')
          .map(({ address }) => address)
          .sort(),
        [...taken].sort(),
      )
    })
    await t.notThrowsAsync(fc.assert(play, { numRuns: scaled(150) }))
  })
}

test('0.0.0.0/26 and ::/80 request a free subnet of that size', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '0.0.0.0/26' })
  t.is(pool.subnet, '172.30.0.0/26')
  const ask = (request: Omit<PoolRequest, 'space'>) =>
    run(store, (draft) => requestPool(draft, { space, ...request }))
  t.is((await ask({ subnet: '0.0.0.0/26' })).subnet, '172.30.0.64/26')
  t.is((await ask({ subnet: '0.0.0.0/0', avoid: ['172.30.1.0/24'] })).subnet, '172.30.2.0/24')
  t.is((await ask({ subnet: '0.0.0.0/12' })).subnet, '10.64.0.0/12')
  t.is((await ask({ subnet: '::/80', v6: true })).subnet, 'fd6d:6964:6f00::/80')
  await t.throwsAsync(ask({ subnet: '0.0.0.0/8' }), {
    message: /of size \/8 is free; specify one with --subnet/,
  })
  await t.throwsAsync(ask({ subnet: '0.0.0.0/24', range: '10.1.0.0/26' }), {
    message: /a range needs a subnet/,
  })
})

test('first fit reuses the lowest address, and next fit then continues after the highest', async (t) => {
  const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24', range: '10.1.0.64/26' })
  const lowest = () =>
    run(store, (draft) => requestAddress(draft, pool.id, { lowest: lowestFree(store, pool) }))
  t.deepEqual([await lowest(), await lowest()], ['10.1.0.64', '10.1.0.65'])
  for (const address of ['10.1.0.64', '10.1.0.65'])
    await run(store, (draft) => releaseAddress(draft, pool.id, address))
  t.is(await lowest(), '10.1.0.64')
  t.is(await take(store, pool), '10.1.0.66')
  t.is(await lowest(), '10.1.0.65')
})

test('first fit finds the lowest free address after any requests and releases', async (t) => {
  const play = fc.asyncProperty(fc.array(step, { maxLength: 60 }), async (steps) => {
    const { store, pool } = await storeWithPool({ subnet: '10.1.0.0/24', range: '10.1.0.16/28' })
    const range = Array.from({ length: 16 }, (_, n) => `10.1.0.${16 + n}`)
    for (const step of steps) {
      const taken = store.list('address').map(({ address }) => address)
      const expected = range.find((address) => !taken.includes(address))
      if (step.kind !== 'take') {
        const address = `10.1.0.${step.host + 1}`
        if (step.kind === 'free')
          await run(store, (draft) => releaseAddress(draft, pool.id, address))
        else if (!taken.includes(address)) await take(store, pool, address)
      } else if (expected !== undefined) {
        const lowest = lowestFree(store, pool)
        t.is(await run(store, (draft) => requestAddress(draft, pool.id, { lowest })), expected)
      }
    }
  })
  await t.notThrowsAsync(fc.assert(play, { numRuns: scaled(50) }))
})

test('each host starts at a default subnet of its own, and can still use all others', async (t) => {
  const { store } = await storeWithPool({ subnet: '10.1.0.0/24' })
  const peek = async (request: Omit<PoolRequest, 'space'>) =>
    run(store, (draft) => {
      const { id, subnet } = requestPool(draft, { space, ...request })
      draft.delete('pool', id)
      return subnet
    })
  const hosts = Array.from({ length: 20 }, (_, at) => `host-${at}`)
  for (const [v6, form] of [
    [false, /^172\.30\.\d+\.0\/24$/],
    [true, /^fd6d:6964:6f00:.*\/64$/],
  ] as const) {
    const subnets = await Promise.all(hosts.map((host) => peek({ host, v6 })))
    for (const subnet of subnets) t.regex(subnet, form)
    t.true(new Set(subnets).size >= 18, subnets.join())
    t.is(await peek({ host: hosts[0], v6 }), subnets[0] ?? '')
  }
  const allButFirst = Array.from({ length: 255 }, (_, at) => `172.30.${at + 1}.0/24`)
  t.is(await peek({ host: 'host-1', avoid: allButFirst }), '172.30.0.0/24')
  t.is(await peek({ host: 'host-1', avoid: ['172.30.0.0/16'] }), '172.31.0.0/24')
  t.is(await peek({ host: 'host-1', subnet: '0.0.0.0/15' }), '172.30.0.0/15')
})
