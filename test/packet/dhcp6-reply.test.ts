/** The DHCPv6 server with malformed and foreign messages. ISC's client tests it in openstack-neutron.test.ts. */
import test from 'ava'
import { buildFrame } from '../../packet/build.ts'
import { encode } from '../../packet/bytes.ts'
import { buildDhcp6Reply, type Dhcp6Lease } from '../../packet/dhcp6-reply.ts'
import { ipv6 } from '../../packet/ipv6.ts'
import { udp } from '../../packet/udp.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { fromHex, hexOf } from './captures.ts'

const server = 0x02a8_9cde_3927
const lease: Dhcp6Lease = { addresses: [(0xfd00n << 112n) | 10n], leaseSeconds: 60, options: [] }
const clientId = '0001000a0003000102000000000a'
const association = '0003000c000000070000000000000000'

function replyTo(message: Uint8Array): Uint8Array | undefined {
  const addresses = { src: (0xfe80n << 112n) | 10n, dst: (0xff02n << 112n) | 0x1_0002n }
  const datagram = { srcPort: 546, dstPort: 547, hasChecksum: true, payload: message }
  const packet = { ...addresses, trafficClass: 0, flowLabel: 0, nextHeader: 17, hopLimit: 1 }
  const header = {
    dst: 0x3333_0001_0002,
    src: 0x0200_0000_000a,
    vlan: undefined,
    etherType: 0x86dd,
  }
  const frame = buildFrame(header, ipv6, { ...packet, payload: encode(udp(addresses), datagram) })
  return buildDhcp6Reply(frame, lease, server)
}

test('a request is answered only if it names this server', (t) => {
  const request = (serverId: string) => fromHex(`03123456${clientId}${serverId}${association}`)
  const reply = replyTo(request('0002000a0003000102a89cde3927'))
  t.regex(hexOf(reply ?? new Uint8Array()), /07123456.*00050018fd000{26}0a0000003c0000003c/)
  t.is(replyTo(request('0002000a0003000102a89cde3928')), undefined)
  t.is(replyTo(request('')), undefined)
})

test('no message causes an exception or a reply above the minimum MTU', (t) => {
  const option = fc
    .tuple(fc.constantFrom(1, 2, 3, 5, 6, 14, 25), fc.uint8Array({ maxLength: 200, size: 'max' }))
    .map(([code, value]) => [0, code, 0, value.length, ...value])
  const known = fc.constantFrom(clientId, association).map((hex) => [...fromHex(hex)])
  const options = fc.array(fc.oneof(option, known), { maxLength: 7 })
  fc.assert(
    fc.property(fc.nat({ max: 13 }), options, fc.nat({ max: 3 }), (type, all, cut) => {
      const bytes = [type, 1, 2, 3, ...all.flat()]
      const reply = replyTo(Uint8Array.from(bytes.slice(0, bytes.length - (cut === 3 ? 1 : 0))))
      t.true((reply?.length ?? 0) <= 14 + 1280)
    }),
    { numRuns: scaled(2000) },
  )
})
