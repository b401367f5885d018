/** Member selection: distribution by weight, and stability when the members change. */
import test from 'ava'
import {
  hashOf,
  limits,
  seedOf,
  type VirtualMember,
  VirtualVip,
} from '../../simulator/device/balancer.ts'
import { Distinguisher } from '../../simulator/table/distinguisher.ts'
import { poolTag, serverTag } from '../../simulator/table/tag.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

function member(n: number, share: number): VirtualMember {
  const id = `member-${n}`
  return {
    id,
    tag: serverTag(id),
    address: 0x0a01_0002 + n,
    addressText: '',
    port: 80,
    share,
    keeps: true,
    keepsSticky: true,
    seed: seedOf(id),
  }
}

function vipOf(members: readonly VirtualMember[], before?: VirtualVip): VirtualVip {
  const place = { address: 0x1400_0009, addressHash: 0x1400_0009, port: 80, protocol: 6 }
  return new VirtualVip(
    {
      id: 'v',
      name: 'v',
      ...place,
      addressText: '',
      isSticky: true,
      poolId: 1,
      poolTag: poolTag('p'),
      members,
    },
    before,
  )
}

const connections = Array.from({ length: 8000 }, (_, n) =>
  hashOf(0x1400_0002 + (n >> 6), 0x1400_0009, ((80 << 16) | (32_768 + n * 2)) >>> 0),
)

test('members get connections in proportion to their weights', (t) => {
  const weights = [1, 1, 2, 4, 0]
  const vip = vipOf(weights.map((weight, n) => member(n, weight)))
  const counts = new Map<string | undefined, number>()
  for (const hash of connections) {
    const { id } = vip.choose(hash) ?? {}
    counts.set(id, (counts.get(id) ?? 0) + 1)
  }
  for (const [n, weight] of weights.entries()) {
    const part = (counts.get(`member-${n}`) ?? 0) / connections.length
    t.true(Math.abs(part - weight / 8) < 0.02, `weight ${weight} wins ${part}`)
  }
})

test("removing or adding a member moves only that member's connections", (t) => {
  const property = fc.property(
    fc.array(fc.nat({ max: 9 }), { minLength: 1, maxLength: 8 }),
    fc.nat({ max: 7 }),
    fc.array(fc.nat({ max: 0xffff_ffff }), { minLength: 20, maxLength: 20 }),
    (weights, at, hashes) => {
      const all = weights.map((weight, n) => member(n, weight))
      const gone = all[at % all.length]
      const without = vipOf(all.filter((member) => member !== gone))
      for (const hash of hashes) {
        const chosen = vipOf(all).choose(hash)
        if (chosen?.id !== gone?.id && without.choose(hash)?.id !== chosen?.id) return false
      }
      return true
    },
  )
  const found = fc.check(property, {})
  t.false(found.failed, `SEED=${found.seed}: ${JSON.stringify(found.counterexample)}`)
})

test('member order does not matter, and no member is chosen if all weights are 0', (t) => {
  const members = [member(0, 3), member(1, 1), member(2, 7)]
  const [one, other] = [vipOf(members), vipOf([...members].reverse())]
  for (const hash of connections.slice(0, 200)) t.is(one.choose(hash)?.id, other.choose(hash)?.id)
  t.is(vipOf([member(0, 0), member(1, 0)]).choose(7), undefined)
  t.is(vipOf([]).choose(7), undefined)
})

test('sticky clients survive changes, are bounded in number, and expire when idle', (t) => {
  const first = vipOf([member(0, 1)])
  for (let client = 0; client < limits.clients + 5; client++) first.stick(client, 'member-0', 1000)
  t.is(first.clients, limits.clients)
  t.is(first.stickOf(4), undefined)
  const next = vipOf([member(0, 1), member(1, 1)], first)
  const last = next.stickOf(limits.clients + 4)
  t.is(last?.member, 'member-0')
  if (last !== undefined) last.lastSeenMs = limits.clientIdleMs
  for (let turn = 0; turn < 200; turn++) next.sweep(1000 + limits.clientIdleMs)
  t.is(next.clients, 1)
  for (let turn = 0; turn < 5; turn++) next.sweep(2 * limits.clientIdleMs)
  t.is(next.clients, 0)
})

test('the returned prefix length separates an address from all other addresses of a set', (t) => {
  const address = fc.oneof(fc.nat({ max: 0xffff_ffff }), fc.nat({ max: 20 }))
  const property = fc.property(fc.array(address, { maxLength: 12 }), address, (all, target) => {
    const bits = new Distinguisher(all).bitsFor(target)
    const mask = bits === 0 ? 0 : (0xffff_ffff << (32 - bits)) >>> 0
    if (all.includes(target)) return bits === 32
    return !all.some((address) => (address & mask) >>> 0 === (target & mask) >>> 0)
  })
  const found = fc.check(property, { numRuns: scaled(500) })
  t.false(found.failed, `SEED=${found.seed}: ${JSON.stringify(found.counterexample)}`)
})
