import test, { type ExecutionContext } from 'ava'
import { arp } from '../../packet/arp.ts'
import { type Codec, decode, encode } from '../../packet/bytes.ts'
import { dhcp } from '../../packet/dhcp.ts'
import { ethernet } from '../../packet/ethernet.ts'
import { icmp } from '../../packet/icmp.ts'
import { icmpv6 } from '../../packet/icmpv6.ts'
import { ipv4, ipv4Header } from '../../packet/ipv4.ts'
import { ipv6 } from '../../packet/ipv6.ts'
import { tcp } from '../../packet/tcp.ts'
import { udp } from '../../packet/udp.ts'
import { vxlan } from '../../packet/vxlan.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { mutated } from './arbitrary.ts'
import { type CaptureName, capture, fromHex } from './captures.ts'
import { decodeAnything } from './check.ts'

const aToB = { src: 0x0a09_0001, dst: 0x0a09_0002 }
const aToB6 = {
  src: 0xfe80_0000_0000_0000_0000_00ff_fe00_000an,
  dst: 0xfe80_0000_0000_0000_0000_00ff_fe00_000bn,
}

const sample = (name: CaptureName, start = 0) => fromHex(capture(name, start))

/** Each codec with valid input. Most mutations break a checksum and test only the rejection. */
const codecs: readonly (readonly [Codec<unknown>, Uint8Array])[] = [
  [ethernet, sample('arpRequest')],
  [arp, sample('arpRequest', 14)],
  [ipv4, sample('udpHello', 14)],
  [ipv4Header, sample('udpHello', 14)],
  [ipv6, sample('udpHelloV6', 14)],
  [icmp, sample('echoRequest', 34)],
  [icmpv6(aToB6), sample('echoRequestV6', 54)],
  [udp(aToB), sample('udpHello', 34)],
  [udp(aToB6), sample('udpHelloV6', 54)],
  [tcp(aToB), sample('tcpSyn', 34)],
  [tcp(aToB6), encode(tcp(aToB6), decode(tcp(aToB), sample('tcpSyn', 34)))],
  [vxlan, sample('vxlanArp', 42)],
  [dhcp, sample('dhcpOffer', 42)],
]

function writesWhatItReads<T>(t: ExecutionContext, codec: Codec<T>, bytes: Uint8Array): void {
  const value = decodeAnything(codec, bytes)
  if (value !== undefined) t.deepEqual(decode(codec, encode(codec, value)), value)
}

for (const [at, [codec, valid]] of codecs.entries())
  test(`${codec.name} (${at}) takes any bytes, and writes what it read`, (t) => {
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 400 }), (bytes) => writesWhatItReads(t, codec, bytes)),
      { numRuns: scaled(1000) },
    )
    t.not(decodeAnything(codec, valid), undefined)
    // Exchanging two 16-bit words leaves an Internet checksum valid.
    const word = fc.nat((valid.length >> 1) - 1)
    fc.assert(
      fc.property(fc.array(fc.tuple(word, word), { maxLength: 2 }), (swaps) => {
        const bytes = Uint8Array.from(valid)
        const words = new Uint16Array(bytes.buffer, 0, bytes.length >> 1)
        for (const [first, other] of swaps)
          [words[first], words[other]] = [words[other] ?? 0, words[first] ?? 0]
        writesWhatItReads(t, codec, bytes)
      }),
      { numRuns: scaled(500) },
    )
    // Real frames with some bytes changed reach deeper than noise does.
    fc.assert(
      fc.property(mutated, fc.constantFrom(0, 14, 34, 42, 54), (frame, start) =>
        writesWhatItReads(t, codec, frame.subarray(start)),
      ),
      { numRuns: scaled(3000) },
    )
  })

test('any body with a valid checksum is decoded and encoded unchanged', (t) => {
  const message = fc.record({
    kind: fc.constant('other' as const),
    type: fc.integer({ min: 0, max: 255 }),
    code: fc.oneof(fc.constant(0), fc.integer({ min: 0, max: 255 })),
    body: fc.uint8Array({ maxLength: 100 }),
  })
  const type6 = fc.constantFrom(1, 128, 129, 133, 134, 135, 136, 137)
  fc.assert(
    fc.property(message, type6, (other, type) => {
      writesWhatItReads(t, icmp, encode(icmp, other))
      writesWhatItReads(t, icmpv6(aToB6), encode(icmpv6(aToB6), { ...other, type }))
    }),
    { numRuns: scaled(2000) },
  )
})

test('arbitrary dhcp option bytes are either decoded or rejected', (t) => {
  const start = fromHex(capture('dhcpOffer', 42)).subarray(0, 240)
  const option = fc.constantFrom('00', '3501', '3501ff', 'ff', '7900', '79ff')
  const options = fc.oneof(
    fc.uint8Array({ maxLength: 600 }),
    fc.array(option, { maxLength: 40 }).map((parts) => fromHex(parts.join(''))),
  )
  fc.assert(
    fc.property(options, (bytes) => {
      writesWhatItReads(t, dhcp, Uint8Array.from([...start, ...bytes]))
    }),
    { numRuns: scaled(2000) },
  )
})
