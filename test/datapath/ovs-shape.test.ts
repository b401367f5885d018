/** A cached shape must give the same result as encoding each flow separately. */

import test from 'ava'
import { writeKey } from '../../datapath/ovs/key.ts'
import { canonize, createMatch, need } from '../../datapath/ovs/match.ts'
import { Output } from '../../datapath/ovs/output.ts'
import { layersOf, readPlainKey } from '../../datapath/ovs/plain-key.ts'
import { flowAttr } from '../../datapath/ovs/protocol.ts'
import { limits, Shapes } from '../../datapath/ovs/shape.ts'
import { extractKey } from '../../packet/extract.ts'
import { createKey, type FlowKey, keyWords, maskKey } from '../../packet/flow-key.ts'
import { isOften, scaled, seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { anySoundFrame } from '../packet/arbitrary.ts'

/** Words are matched fully, partly or not at all. Most masks have no kernel metadata. */
const anyMask = fc
  .tuple(
    fc.array(fc.oneof(fc.constant(0), fc.constant(0xffff_ffff), fc.nat(0xffff_ffff)), {
      minLength: keyWords,
      maxLength: keyWords,
    }),
    fc.nat(7),
  )
  .map(([words, rarely]) => {
    const mask = Uint32Array.from(words)
    if (rarely > 0) mask.set([0xffff_ffff, 0, 0, 0xffff])
    if (rarely > 0) mask[5] = 0xffff
    return mask
  })

/** Frames and a few masks that they share, as flows do. */
const anyFlows = fc.tuple(
  fc.array(anyMask, { minLength: 1, maxLength: 3 }),
  fc.array(fc.tuple(anySoundFrame, fc.nat(2), fc.constantFrom(...Object.values(need))), {
    minLength: 1,
    maxLength: 12,
  }),
)

const out = new Output(4096)

function keyOf(frame: Uint8Array): FlowKey {
  const key = createKey()
  extractKey(frame, 1, key)
  return key
}

test(`a cached shape equals a newly computed one (SEED=${seed})`, (t) => {
  let plain = 0
  fc.assert(
    fc.property(anyFlows, ([masks, flows]) => {
      const shapes = new Shapes()
      for (const [frame, number, needs] of flows) {
        const key = keyOf(frame)
        // The encoder rejects a truncated tag and ARP operations above 255.
        if (key[8] === 0x8100 && key[7] === 0) continue
        if (key[8] === 0x0806 && (key[19] ?? 0) >>> 24 !== 0) continue
        const asked = masks[number % masks.length] ?? createKey()
        const shape = shapes.of(key, asked, needs)
        const match = createMatch()
        canonize(key, asked, needs, match)
        t.deepEqual(shape.mask, match.mask)
        t.is(shapes.of(key, asked, needs).mask, shape.mask)
        out.clear()
        const start = out.nest(flowAttr.mask)
        writeKey(out, match, true)
        out.close(start)
        t.deepEqual(shape.maskWords, out.arena.words.slice(0, out.size >>> 2))
        if (shape.layers === layersOf.none) continue
        plain++
        out.clear()
        writeKey(out, match, false)
        const size = out.size
        out.plainKey(flowAttr.key, key, shape.mask, shape.layers)
        t.is(out.size, 2 * size + 4, 'the same attributes in one')
        const read = createKey()
        t.true(readPlainKey(out.arena.words, size + 4, out.size, read))
        maskKey(read, shape.mask, read)
        t.deepEqual(read, match.key)
      }
    }),
    { seed, numRuns: scaled(1000) },
  )
  t.true(isOften(plain, 100), `${plain} plain keys`)
})

test('a protocol that is not matched is omitted from the key', (t) => {
  const key = keyOf(fc.sample(anySoundFrame, { seed, numRuns: 1 })[0] ?? new Uint8Array())
  key.set([0x0800, 17 | (64 << 16)], 8)
  key[7] = 0
  const asked = createKey().fill(0xffff_ffff, 0, 9)
  asked.set([0, 0, 0xffff], 1)
  asked[5] = 0xffff
  const { mask, layers } = new Shapes().of(key, asked, need.nothing)
  t.is(layers, layersOf.ipv4)
  out.clear()
  out.plainKey(flowAttr.key, key, mask, layers)
  t.is(out.arena.words[14], 0)
})

test('the shape cache is bounded', (t) => {
  const shapes = new Shapes()
  const key = createKey()
  const first = createKey()
  const { mask } = shapes.of(key, first, need.nothing)
  for (let index = 0; index <= limits.shapes; index++) {
    const asked = createKey()
    asked[6] = index
    shapes.of(key, asked, need.nothing)
  }
  const again = shapes.of(key, first, need.nothing).mask
  t.not(again, mask)
  t.deepEqual(again, mask)
})
