/** The mask of a simulation is the union of the bits that it read. Simulations with equal masks share one array. */

import test from 'ava'
import { addPrefixToMask, createKey, type FlowKey, fields } from '../../packet/flow-key.ts'
import { limits, tcpEnd, Walk } from '../../simulator/walk/walk.ts'
import { scaled, seed } from '../effort.ts'
import fc from '../fast-check.ts'

type Reading = readonly [see: (walk: Walk) => void, join: (mask: FlowKey) => void]

function bits(at: number, ones: number): (mask: FlowKey) => void {
  return (mask) => {
    mask[at] = (mask[at] ?? 0) | ones
  }
}

function all(...joins: readonly ((mask: FlowKey) => void)[]): (mask: FlowKey) => void {
  return (mask) => {
    for (const join of joins) join(mask)
  }
}

const anyReading: fc.Arbitrary<Reading> = fc.oneof(
  fc.constantFrom<Reading>(
    [(walk) => walk.seeEthDst(), all(bits(3, 0xffff), bits(4, 0xffff_ffff))],
    [(walk) => walk.seeEthSrc(), all(bits(5, 0xffff), bits(6, 0xffff_ffff))],
    [(walk) => walk.seeEthType(), all(bits(7, 0xffff), bits(8, 0xffff))],
    [(walk) => walk.seeVlan(), bits(7, 0xffff)],
    [(walk) => walk.seeProtocol(), bits(9, 0xff)],
    [(walk) => walk.seeTos(), bits(9, 0xff00)],
    [(walk) => walk.seeTtl(), bits(9, 0xff_0000)],
    [(walk) => walk.seeFragment(), bits(9, 0xff00_0000)],
    [(walk) => walk.seeTpSrc(), bits(18, 0xffff)],
    [(walk) => walk.seeTpDst(), bits(18, 0xffff_0000)],
    [(walk) => walk.seeTcpEnd(), bits(19, tcpEnd)],
    [(walk) => walk.seeTunnel(), all(bits(1, 0xffff_ffff), bits(2, 0xffff_ffff))],
    [(walk) => walk.see(fields.arpSha), all(bits(11, 0xffff), bits(12, 0xffff_ffff))],
  ),
  fc
    .nat(32)
    .map(
      (length): Reading => [
        (walk) => walk.seeIpSrc(length),
        (mask) => addPrefixToMask(mask, 10, length),
      ],
    ),
  fc
    .nat(128)
    .map(
      (length): Reading => [
        (walk) => walk.seeIpv6Dst(length),
        (mask) => addPrefixToMask(mask, 14, length),
      ],
    ),
  fc
    .tuple(fc.integer({ min: 3, max: 19 }), fc.nat(0xffff))
    .map(([at, ones]): Reading => [(walk) => walk.seeBits(at, ones), bits(at, ones)]),
)

test(`a mask has exactly the bits that were read (SEED=${seed})`, (t) => {
  const one = new Walk()
  fc.assert(
    fc.property(fc.array(anyReading, { maxLength: 8 }), (readings) => {
      const expected = createKey()
      expected[0] = 0xffff_ffff
      one.clear()
      for (const [see, join] of readings) {
        see(one)
        join(expected)
        // Reading the mask midway must not change the result.
        t.deepEqual(one.mask, expected)
      }
      const { mask } = one
      one.clear()
      for (const [see] of readings.toReversed()) see(one)
      if (readings.length > 0) t.deepEqual(one.mask, expected)
      one.clear()
      for (const [see] of readings) see(one)
      t.is(one.mask, mask, 'the same list')
    }),
    { seed, numRuns: scaled(2000) },
  )
})

test('the mask cache is bounded, and masks that were returned earlier are unchanged', (t) => {
  const one = new Walk()
  one.seeEthDst()
  const { mask } = one
  const before = mask.slice()
  for (let value = 1; value < limits.masks * 2; value++) {
    one.clear()
    one.seeBits(12, value)
    t.is(one.mask[12], value)
  }
  one.clear()
  one.seeEthDst()
  t.deepEqual(one.mask, before)
  t.deepEqual(mask, before)
})
