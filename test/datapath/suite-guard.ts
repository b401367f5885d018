/** Guards and the actions that come with them. */
import type { TestFn } from 'ava'
import type { FlowMatch } from '../../datapath/datapath.ts'
import { formatIp, formatIpv6 } from '../../packet/address.ts'
import { alternativesMax, type Guard, guardLimits } from '../../packet/guard.ts'
import { complementOf } from '../../simulator/table/guard.ts'
import * as build from '../isolation/frames.ts'
import { hexOf } from '../packet/captures.ts'
import { change, Net, some, type World } from './net.ts'

const [a, b, c] = [0, 1, 2]
const [mac, other] = ['02:00:00:00:00:0a', '02:00:00:00:00:0b']
const packet = (src: string, dst: string, port = 9, ttl = 64) =>
  build.ethernet(mac, other, build.ip(src, dst, 17, build.udp(5, port), { ttl }))
const ranges = (length: number, start: bigint) =>
  Array.from({ length }, (_, at) => ({
    first: start + 4n * BigInt(at),
    last: start + 4n * BigInt(at) + 1n,
  }))

const families = [
  { isIpv6: false, start: 0xf000_0001n, at: (n: number) => formatIp(0xf000_0000 + n) },
  // The ranges lie on both sides of the border between the halves of an address.
  {
    ...{ isIpv6: true, start: (0xfd01n << 112n) - 1_023n },
    at: (n: number) => formatIpv6((0xfd01n << 112n) - 1_024n + BigInt(n)),
  },
]
const anything: Guard = {
  ...{ side: 'dst', isIpv6: false, minTtl: 0 },
  ...{ addresses: [], ports: [], sourcePorts: [] },
}

/** Declares the tests for a datapath that has the capability `guard`. */
export function testGuards(test: TestFn, open: () => World): void {
  for (const { isIpv6, start, at } of families)
    for (const side of ['src', 'dst'] as const)
      test.serial(`a guard excludes exactly its ranges (${side}, IPv${isIpv6 ? 6 : 4})`, (t) => {
        const net = new Net(open())
        const count = guardLimits.addresses
        const [addresses, ports] = [ranges(count, start), ranges(guardLimits.ports, 65_001n)]
        const guard: Guard = {
          side,
          isIpv6,
          addresses,
          ports,
          sourcePorts: ranges(1, 6n),
          minTtl: 3,
        }
        net.install({ ...some(packet(at(0), at(0)), net.port(a), ['inPort']), guard }, net.to(b))
        const passes = (n: number, port = 9, ttl = 64) => {
          net.send(a, packet(at(side === 'src' ? n : 1), at(side === 'dst' ? n : 1), port, ttl))
          return net.take().length === 1 && net.receive().length === 0
        }
        const isKept = (n: number, all: number) => n > 4 * all || n % 4 === 0 || n % 4 === 3
        for (let n = 0; n < 4 * count + 3; n++) {
          t.is(passes(n), isKept(n, count), at(n))
          net.receive()
        }
        for (let n = 0; n < 536; n++) {
          t.is(passes(0, 65_000 + n), isKept(n, guardLimits.ports), `port ${65_000 + n}`)
          net.receive()
        }
        t.deepEqual(
          [255, 3, 2].map((ttl) => passes(0, 9, ttl)),
          [true, true, false],
        )
      })
  testOverlap(test, open)
  testAlternatives(test, open)
  testGuardedActions(test, open)
}

function testOverlap(test: TestFn, open: () => World): void {
  test.serial(
    'a packet that fails a guard finds its own flow, and a new agent finds the guard',
    (t) => {
      let net = new Net(open())
      const guard: Guard = { ...anything, ports: ranges(1, 80n) }
      const [web, rest] = [packet('10.0.0.1', '10.0.0.2', 80), packet('10.0.0.1', '10.0.0.2')]
      const wide: FlowMatch = { ...some(rest, net.port(a), ['inPort']), guard }
      net.install(wide, net.to(b))
      net.install(some(web, net.port(a), ['inPort', 'tpDst']), net.to(c))
      const receivers = () => {
        for (const frame of [rest, web, rest, web]) net.send(a, frame)
        return net
          .take()
          .map(([port]) => port)
          .sort()
      }
      t.deepEqual(receivers(), [b, b, c, c])
      net.world.datapath.close()
      net = new Net(net.world.reopen())
      t.deepEqual(
        [...net.world.datapath.flows()].flatMap((flow) => flow.guard ?? []),
        [guard],
      )
      net.install(wide, net.to(c))
      t.deepEqual(receivers(), [c, c, c, c])
    },
  )
}

function testAlternatives(test: TestFn, open: () => World): void {
  test.serial('flows with one key and different guards exist side by side', (t) => {
    let net = new Net(open())
    const numbers = Array.from({ length: alternativesMax }, (_, at) => 100 + at)
    const install = (port: number) => {
      const ports = complementOf([{ first: BigInt(port), last: BigInt(port) }], 0xffffn)
      const match = some(packet('10.0.0.1', '10.0.0.2'), net.port(a), ['inPort'])
      return net.install({ ...match, guard: { ...anything, ports } }, net.to(port % 2 ? b : c))
    }
    const receivers = () =>
      numbers.map((port) => {
        net.send(a, packet('10.0.0.1', '10.0.0.2', port))
        net.receive()
        return net.take()[0]?.[0]
      })
    const expected = numbers.map((port): number | undefined => (port % 2 ? b : c))
    const ids = numbers.map(install)
    t.deepEqual(receivers(), expected)
    t.throws(() => install(99), { code: 'E2BIG' })
    for (const at of [0, 7, alternativesMax - 1]) {
      net.world.datapath.remove(ids[at] ?? 0)
      expected[at] = undefined
      t.deepEqual(receivers(), expected)
    }
    net.world.datapath.close()
    net = new Net(net.world.reopen())
    t.is([...net.world.datapath.flows()].length, alternativesMax - 3)
    install(107)
    t.deepEqual(receivers(), expected.with(7, b))
  })

  test.serial('a guard excludes source ports', (t) => {
    const net = new Net(open())
    const frame = packet('10.0.0.1', '10.0.0.2')
    for (const first of [3n, 4n, 5n, 6n]) {
      const guard = { ...anything, sourcePorts: ranges(1, first) }
      const id = net.install({ ...some(frame, net.port(a), ['inPort']), guard }, net.to(b))
      net.send(a, frame)
      t.is(net.take().length, first === 3n || first === 6n ? 1 : 0)
      net.world.datapath.remove(id)
    }
  })
}

function testGuardedActions(test: TestFn, open: () => World): void {
  test.serial('dec_ttl subtracts from any TTL', (t) => {
    const net = new Net(open())
    for (const first of ['', `set(eth(src=${other},dst=${mac})),`]) {
      const match = some(packet('10.0.0.1', '10.0.0.2'), net.port(a), ['inPort'])
      net.install(match, net.actions(`${first}dec_ttl(2),$b`))
      for (const address of ['10.0.0.1', 'fd00::1'])
        for (const ttl of [3, 129, 255]) {
          net.send(a, packet(address, address, 9, ttl))
          const expected = packet(address, address, 9, ttl - 2)
          t.deepEqual(net.take(), [[b, hexOf(change(expected, `${first}set(tp(dst=9))`))]])
        }
    }
  })

  test.serial('advertise answers only the expected solicitation', (t) => {
    const net = new Net(open())
    const solicit = (target: string, option = mac) =>
      build.ethernet(mac, other, build.neighborSolicitation('fd00::1', 'fd00::2', target, option))
    const action = `advertise(target=fd00::2,mac=${other},router=1),$b`
    net.install(some(solicit('fd00::2'), net.port(a), ['inPort']), net.actions(action))
    t.deepEqual([...net.world.datapath.flows()][0]?.actions, net.actions(action))
    net.send(a, solicit('fd00::2'))
    const body = [0xe0, 0, 0, 0, ...build.addressBytes('fd00::2'), 2, 1, ...build.macBytes(other)]
    t.deepEqual(net.take(), [
      [b, hexOf(build.ethernet(mac, other, build.icmp('fd00::1', 'fd00::2', 136, body)))],
    ])
    const unexpected = [
      ...[solicit('fd01::2'), solicit('fd00::3'), solicit('fd00::2', other)],
      ...[Uint8Array.from([...solicit('fd00::2'), 0]), packet('fd00::1', 'fd00::2')],
    ]
    for (const frame of unexpected) net.send(a, frame)
    t.deepEqual(net.take(), [])
    t.deepEqual(
      net.receive().map(({ packet }) => packet),
      unexpected.map(hexOf),
    )
  })
}
