/**
 * Random redirect rules and mirrors on several hosts. Forwarding always terminates, with the same result as
 * on a single host. A failure prints its seed; rerun it with SEED=<seed>.
 */
import test, { type ExecutionContext } from 'ava'
import { parseKey } from '../../packet/text.ts'
import type { RuleAction } from '../../topology/model.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { frameOf } from '../packet/frame.ts'
import { Cluster } from './cluster.ts'
import { type Item, keyOf, put } from './world.ts'

const bridges = { a: 'red', b: 'red', c: 'red', s: 'side', t: 'side' } as const
type PortName = keyof typeof bridges
const names = Object.keys(bridges) as readonly PortName[]
const hosts = ['h1', 'h2', 'h3'] as const

interface RandomRule {
  readonly port: PortName
  readonly isOut: boolean
  readonly vlan: number | undefined
  readonly action: RuleAction
}

const portName = fc.constantFrom(...names)
const action: fc.Arbitrary<RuleAction> = fc.oneof(
  {
    weight: 4,
    arbitrary: fc.record(
      {
        kind: fc.constant('redirect' as const),
        port: portName,
        direction: fc.constantFrom('out' as const, 'in' as const),
        popVlan: fc.constant(true),
        pushVlan: fc.constantFrom(5, 7),
      },
      { requiredKeys: ['kind', 'port', 'direction'] },
    ),
  },
  { weight: 1, arbitrary: fc.constantFrom({ kind: 'accept' } as const, { kind: 'drop' } as const) },
)

const rules: fc.Arbitrary<RandomRule[]> = fc.array(
  fc.record({
    port: portName,
    isOut: fc.boolean(),
    vlan: fc.constantFrom(undefined, undefined, 5, 7),
    action,
  }),
  { maxLength: 12, size: 'max' },
)

const mirrors: fc.Arbitrary<Item[]> = fc
  .array(
    fc.record({
      device: portName.map((id) => ({ kind: 'port' as const, id })),
      point: fc.constantFrom(...(['preIn', 'postIn', 'preOut', 'postOut'] as const)),
      toPort: portName,
    }),
    { maxLength: 4 },
  )
  .map((all) => all.map((mirror, at) => put('mirror', { id: `mirror-${at}`, ...mirror })))

const packets = fc.array(
  fc
    .record({
      from: portName,
      to: fc.constantFrom(...names, 'all' as const),
      vlan: fc.constantFrom(0, 0, 5, 7),
    })
    .filter(({ from, to }) => from !== to),
  { minLength: 1, maxLength: 5 },
)

const macOf = (name: PortName | 'all'): string =>
  name === 'all' ? 'ff:ff:ff:ff:ff:ff' : `02:00:00:00:00:0${names.indexOf(name) + 1}`

/** The endpoints are declared, so that the result does not depend on the order of MAC learning. */
function endpointsOf(bridge: string): { mac: string; addresses: string[] }[] {
  return names.flatMap((name) =>
    bridges[name] === bridge ? [{ mac: macOf(name), addresses: [] }] : [],
  )
}

interface Sent {
  readonly from: PortName
  readonly to: PortName | 'all'
  readonly vlan: number
}

function frameOfSent({ from, to, vlan }: Sent): Uint8Array {
  const tag = vlan === 0 ? '' : `vlan(vid=${vlan},pcp=0),`
  const { key } = parseKey(
    `eth(src=${macOf(from)},dst=${macOf(to)}),${tag}eth_type(0x0800),` +
      'ipv4(src=10.0.0.1,dst=10.0.0.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)',
  )
  return frameOf(key)
}

/** Builds both bridges, with each port on the host that `placeOf` returns. */
function clusterOf(
  all: readonly RandomRule[],
  placeOf: (port: PortName) => string,
  more: readonly Item[] = [],
): Cluster {
  const cluster = new Cluster(hosts)
  const interior = { kind: 'bridge', adminUp: true } as const
  cluster.put(
    put('bridge', { id: 'red', adminUp: true }),
    put('bridge', { id: 'side', adminUp: true }),
    put('port', {
      ...interior,
      id: 'red-side',
      bridge: 'red',
      peer: 'side-red',
      stations: endpointsOf('side'),
    }),
    put('port', {
      ...interior,
      id: 'side-red',
      bridge: 'side',
      peer: 'red-side',
      stations: endpointsOf('red'),
    }),
    ...names.flatMap((id) => [
      put('chain', { id: `${id}-in` }),
      put('chain', { id: `${id}-out` }),
      put('port', {
        kind: 'bridge',
        id,
        bridge: bridges[id],
        adminUp: true,
        inboundChain: `${id}-in`,
        outboundChain: `${id}-out`,
        stations: [{ mac: macOf(id), addresses: [] }],
      }),
    ]),
    ...all.map(({ port, isOut, vlan, action: does }, position) =>
      put('rule', {
        id: `rule-${position}`,
        chain: `${port}-${isOut ? 'out' : 'in'}`,
        position,
        action: does,
        ...(vlan === undefined ? {} : { condition: { vlan: { is: vlan } } }),
      }),
    ),
    ...more,
  )
  for (const id of names) cluster.bind(id, placeOf(id))
  cluster.run(20)
  return cluster
}

/** A violated invariant. */
class BrokenError extends Error {
  override readonly name = 'BrokenError'
  readonly code = 'BROKEN'
}

function check<T>(t: ExecutionContext, property: fc.IProperty<T>, numRuns: number): void {
  const found = fc.check(property, { numRuns: scaled(numRuns) })
  const fault = found.errorInstance
  const reason = fault instanceof Error ? fault.message : String(fault)
  const example = JSON.stringify(found.counterexample)
  t.false(found.failed, `SEED=${found.seed} after ${found.numRuns} runs: ${reason} ${example}`)
}

/** Returns the ports on which copies of a packet left, with their VLAN tags. */
function outcome(cluster: Cluster, sent: Sent): string {
  const left = cluster.exchange(sent.from, frameOfSent(sent), 40)
  return left
    .map(({ interface: name, frame }) => `${name}/${(keyOf(frame)[7] ?? 0) & 0xfff}`)
    .sort()
    .join(' ')
}

/** Returns whether tunneled copies branch at most once more. A second branch may exceed the tunnel hop limit. */
function beginsOnce(all: readonly RandomRule[]): boolean {
  const begun = all.filter(
    ({ isOut, action: does }) => isOut && does.kind === 'redirect' && does.direction === 'in',
  )
  return begun.length <= 1
}

function hasLoop(cluster: Cluster): boolean {
  return cluster.hosts.some(({ forwarder }) =>
    Object.keys(forwarder.status().dropsByCode).some((code) => code.endsWith('-loop')),
  )
}

const spread = (port: PortName): string => hosts[names.indexOf(port) % 3] ?? 'h1'

test('forwarding terminates with any redirect rules and mirrors', (t) => {
  check(
    t,
    fc.property(rules, mirrors, packets, (all, copies, sends) => {
      const cluster = clusterOf(all, spread, copies)
      for (const sent of sends) {
        cluster.exchange(sent.from, frameOfSent(sent), 40)
        const { tunneled } = cluster
        cluster.run(40)
        if (cluster.tunneled !== tunneled) throw new BrokenError('the packet is still in flight')
      }
    }),
    300,
  )
})

test('ports on three hosts receive the same packets as on one host', (t) => {
  check(
    t,
    fc.property(rules.filter(beginsOnce), packets, (all, sends) => {
      const [one, three] = [clusterOf(all, () => 'h1'), clusterOf(all, spread)]
      for (const sent of sends) {
        const [single, distributed] = [outcome(one, sent), outcome(three, sent)]
        // On a single host a loop drops all copies. On several hosts it drops only the local copies.
        if (hasLoop(one) || hasLoop(three)) return
        if (single !== distributed)
          throw new BrokenError(
            `${JSON.stringify(sent)}: "${single}" on one host, "${distributed}" on three`,
          )
      }
    }),
    150,
  )
})
