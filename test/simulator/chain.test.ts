/** Long and short chains, compared with a linear scan of their rules. Rerun a failure with SEED=<seed>. */

import test from 'ava'
import { covers, isDisjoint, packetSetOf } from '../../cli/shell/packet-set.ts'
import { predict } from '../../forwarder/prepare/predict.ts'
import { contains, parseCidr, parseIp } from '../../packet/address.ts'
import { addressOf6, contains6, parseCidr6 } from '../../packet/address6.ts'
import { type FlowKey, matches, readField, writeField } from '../../packet/flow-key.ts'
import { passesGuard } from '../../packet/guard.ts'
import { simulate } from '../../simulator/simulate.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { PortList } from '../../text/port-list.ts'
import type { Condition } from '../../topology/model.ts'
import { isOften, scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { host, put, World } from '../forwarder/world.ts'
import { packetKey } from './arbitrary.ts'
import { condition } from './event/policy.ts'

const groups = { ag0: ['10.1.0.2', '10.2.0.3'], ag1: ['10.1.0.2', '10.3.0.4', '20.1.1.1'] }

/** The fields that the reference model supports. Other fields are removed from random conditions. */
const known = [
  'vlan',
  'ethType',
  'tos',
  'protocol',
  'src',
  'dst',
  'srcGroup',
  'dstGroup',
  'srcPorts',
  'dstPorts',
] as const
type Known = (typeof known)[number]

function naive(conditions: readonly Condition[], key: FlowKey): number {
  return conditions.findIndex(
    (condition) =>
      hasFragments(condition, key) &&
      known.every((name) => holdsNaively(condition, name, key)) !== (condition.invert === true),
  )
}

function hasFragments({ fragments, srcPorts, dstPorts }: Condition, key: FlowKey): boolean {
  const policy = fragments ?? (srcPorts !== undefined || dstPorts !== undefined ? 'header' : 'any')
  const fragment = [0x0800, 0x86dd].includes(readField(key, 'ethType')) ? (key[9] ?? 0) : 0
  const kind = fragment >>> 24
  if (policy === 'any') return true
  if (policy === 'unfragmented') return kind === 0
  return (kind === 2) === (policy === 'nonHeader')
}

function holdsNaively(condition: Condition, name: Known, key: FlowKey): boolean {
  const field = condition[name]
  if (field === undefined) return true
  return valueHolds(condition, name, key) !== (field.not === true)
}

function valueHolds(condition: Condition, name: Known, key: FlowKey): boolean {
  const type = readField(key, 'ethType')
  const isIp = type === 0x0800 || type === 0x86dd
  const vlan = readField(key, 'vlan')
  switch (name) {
    case 'vlan':
      return condition.vlan?.is === 'none'
        ? vlan === 0
        : vlan !== 0 && (vlan & 0xfff) === condition.vlan?.is
    case 'ethType':
      return type === condition.ethType?.is
    case 'tos':
      return isIp && readField(key, 'ipTos') === condition.tos?.is
    case 'protocol':
      return isIp && readField(key, 'ipProto') === condition.protocol?.is
    case 'src':
      return isIn(condition.src?.is, key, 10)
    case 'dst':
      return isIn(condition.dst?.is, key, 14)
    case 'srcGroup':
      return type === 0x0800 && isMember(condition.srcGroup?.is, readField(key, 'ipSrc'))
    case 'dstGroup':
      return type === 0x0800 && isMember(condition.dstGroup?.is, readField(key, 'ipDst'))
    case 'srcPorts':
      return isIp && hasPort(key) && isBetween(condition.srcPorts?.is, readField(key, 'tpSrc'))
    case 'dstPorts':
      return isIp && hasPort(key) && isBetween(condition.dstPorts?.is, readField(key, 'tpDst'))
  }
}

/** Returns whether the address at word `at` is in the subnet and has its address family. */
function isIn(text: string | undefined, key: FlowKey, at: number): boolean {
  const type = readField(key, 'ethType')
  const [cidr, cidr6] = [parseCidr(text ?? ''), parseCidr6(text ?? '')]
  if (cidr !== undefined) return type === 0x0800 && contains(cidr, key[at] ?? 0)
  const [a = 0, b = 0, c = 0, d = 0] = key.subarray(at, at + 4)
  return cidr6 !== undefined && type === 0x86dd && contains6(cidr6, addressOf6([a, b, c, d]))
}

function isMember(group: string | undefined, address: number): boolean {
  return (group === 'ag0' ? groups.ag0 : groups.ag1).some((text) => parseIp(text) === address)
}

function hasPort(key: FlowKey): boolean {
  const protocol = readField(key, 'ipProto')
  return readField(key, 'ipFrag') !== 2 && [1, 6, 17, 58, 132].includes(protocol)
}

function isBetween(list: PortList | undefined, port: number): boolean {
  if (list === undefined) return false
  return [list, ...(list.more ?? [])].some(({ first, last }) => port >= first && port <= last)
}

function worldOf(conditions: readonly Condition[]): World {
  const world = new World()
  world.put(
    put('chain', { id: 'c' }),
    ...Object.entries(groups).map(([id, addresses]) => put('addressGroup', { id, addresses })),
    ...conditions.map((condition, n) =>
      put('rule', {
        id: `r${n}`,
        chain: 'c',
        position: n,
        condition: condition,
        action: { kind: 'drop' },
      }),
    ),
    put('bridge', { id: 'b', adminUp: true }),
    put('port', { id: 'p', kind: 'bridge', bridge: 'b', adminUp: true, inboundChain: 'c' }),
    put('port', { id: 'q', kind: 'bridge', bridge: 'b', adminUp: true }),
    put('binding', { id: 'p', host, interface: 'p' }),
    put('binding', { id: 'q', host, interface: 'q' }),
  )
  return world
}

const knownCondition = condition.map((drawn) =>
  Object.fromEntries(
    Object.entries(drawn).filter(
      ([name]) => name === 'invert' || name === 'fragments' || known.some((each) => each === name),
    ),
  ),
)
const somePort = fc.constantFrom(0, 8, 0x35, 0x50, 0x1000, 0x2000)
/** The fields that a chain can be indexed by. Almost all rules of a long chain use the same fields. */
const indexable = {
  dstPorts: fc.tuple(somePort, fc.option(somePort)).map(([first, other]) => {
    const more = other === null ? {} : { more: [{ first: other, last: other }] }
    return { dstPorts: { is: { first, last: first + 2, ...more } } }
  }),
  src: fc
    .constantFrom('10.1.0.2/32', '10.2.0.0/16', '20.1.1.1/32', '10.1.0.0/30')
    .map((is) => ({ src: { is } })),
  srcGroup: fc.constantFrom('ag0', 'ag1').map((is) => ({ srcGroup: { is } })),
  dst: fc
    .constantFrom('10.1.0.3/32', '10.2.0.3/32', '10.3.0.0/24', '10.1.0.0/16')
    .map((is) => ({ dst: { is } })),
}

function longChain(first: fc.Arbitrary<Condition>): fc.Arbitrary<Condition[]> {
  const rest = knownCondition.map(
    ({ invert: _invert, src: _src, srcGroup: _group, ...remaining }) => remaining,
  )
  const rule = fc.tuple(rest, first).map(([some, own]) => ({ ...some, ...own }))
  const any = fc.oneof({ weight: 9, arbitrary: rule }, { weight: 1, arbitrary: knownCondition })
  return fc.array(any, { minLength: 12, maxLength: 40, size: 'max' })
}

const chains = fc.oneof(
  fc.array(knownCondition, { maxLength: 8 }),
  longChain(indexable.dstPorts),
  longChain(fc.oneof(indexable.src, indexable.srcGroup)),
  longChain(indexable.dst),
)

test('the first matching rule decides, in a chain of any length', (t) => {
  let dropped = 0
  let indexed = 0
  const property = fc.property(
    chains,
    fc.array(packetKey, { minLength: 20, maxLength: 20 }),
    (all, keys) => {
      const conditions = all.filter(
        ({ invert, ...rest }) => !invert || Object.keys(rest).length > 0,
      )
      const world = worldOf(conditions)
      const { topology } = world.forwarder
      if (topology.policies.chain('c').index !== undefined) indexed++
      const sim = new Simulation()
      for (const key of keys) {
        key[0] = 1
        sim.steps = []
        simulate(topology, key, sim)
        const rule = naive(conditions, key)
        const found = sim.steps.find((step) => step.code === 'rule-match')?.rule
        const expected = rule < 0 ? undefined : `r${rule}`
        if (rule >= 0) dropped++
        if (found !== expected) return false
      }
      return true
    },
  )
  const found = fc.check(property, { numRuns: scaled(300) })
  t.false(found.failed, `SEED=${found.seed}: ${JSON.stringify(found.counterexample)}`)
  t.true(
    isOften(dropped, 500) && isOften(indexed, 30),
    `${dropped} packets matched a rule, ${indexed} indexes`,
  )
})

/** Returns copies of an IPv4 packet with the values in and around the ranges that rules name. */
function variantsOf(key: FlowKey, side: 'src' | 'dst'): FlowKey[] {
  const ports = [0, 8, 0x35, 0x50, 0x1000, 0x2000].flatMap((n) => [n, n + 1, n + 2, n + 3])
  const addresses = ['10.1.0.1', '10.1.0.2', '10.1.0.3', '10.2.0.3', '10.3.0.4', '20.1.1.1']
  const changed = (field: 'tpDst' | 'ipSrc' | 'ipDst', value: number) => {
    const copy = key.slice()
    writeField(copy, field, value)
    return copy
  }
  return [
    ...ports.map((port) => changed('tpDst', port)),
    ...addresses.map((address) =>
      changed(side === 'src' ? 'ipSrc' : 'ipDst', parseIp(address) ?? 0),
    ),
  ]
}

test('the same rule decides for all packets that pass the guard of a prepared flow', (t) => {
  let compared = 0
  const ipv4 = packetKey.filter(
    (key) => readField(key, 'ethType') === 0x800 && [6, 17].includes(readField(key, 'ipProto')),
  )
  const property = fc.property(
    fc.oneof(chains, fc.array(indexable.dstPorts, { minLength: 12, maxLength: 14 })),
    fc.array(ipv4, { minLength: 10, maxLength: 10 }),
    fc.constantFrom('src', 'dst'),
    (all: Condition[], keys, side) => {
      const conditions = all.filter(
        ({ invert, ...rest }) => !invert || Object.keys(rest).length > 0,
      )
      const { topology } = worldOf(conditions).forwarder
      return keys.every((key) => {
        key[0] = 1
        const { mask, guard } = predict(topology, key, side, new Simulation())
        const covered = variantsOf(key, side).filter(
          (variant) =>
            matches(variant, key, mask) && (guard === undefined || passesGuard(variant, guard)),
        )
        if (guard !== undefined) compared += covered.length
        return covered.every((variant) => naive(conditions, variant) === naive(conditions, key))
      })
    },
  )
  const found = fc.check(property, { numRuns: scaled(300) })
  t.false(found.failed, `SEED=${found.seed}: ${JSON.stringify(found.counterexample)}`)
  t.true(isOften(compared, 2000), `${compared} packets passed a guard`)
})

test("the CLI's comparisons of conditions hold for every packet", (t) => {
  let matched = 0
  const small = knownCondition.chain((all) =>
    fc.subarray(Object.entries(all), { maxLength: Math.min(2, Object.keys(all).length) }),
  )
  const property = fc.property(
    fc.array(
      small.map((entries): Condition => Object.fromEntries(entries)),
      { minLength: 8, maxLength: 8 },
    ),
    fc.array(packetKey, { minLength: 20, maxLength: 20 }),
    (conditions, keys) =>
      conditions.every((a) =>
        conditions.every((b) => {
          const [first, second] = [packetSetOf(a), packetSetOf(b)]
          const results = keys
            .filter((key) => naive([b], key) === 0)
            .map((key) => naive([a], key) === 0)
          if (a !== b && covers(first, second)) matched += results.length
          if (covers(first, second) && results.includes(false)) return false
          return !(isDisjoint(first, second) && results.includes(true))
        }),
      ),
  )
  const found = fc.check(property, { numRuns: scaled(200) })
  t.false(found.failed, `SEED=${found.seed}: ${JSON.stringify(found.counterexample?.[0])}`)
  t.true(isOften(matched, 500), `${matched} packets matched a covered condition`)
})
