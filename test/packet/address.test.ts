import { isIPv4, isIPv6 } from 'node:net'
import test from 'ava'
import {
  broadcastOf,
  contains,
  formatCidr,
  formatIp,
  formatIpv6,
  formatMac,
  isGroupMac,
  networkOf,
  overlaps,
  parseCidr,
  parseIp,
  parseIpv6,
  parseMac,
  prefixMask,
} from '../../packet/address.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

test('addresses survive formatting and parsing', (t) => {
  fc.assert(
    fc.property(fc.nat(0xffff_ffff), fc.nat(0xffff_ffff_ffff), (ip, mac) => {
      t.is(parseIp(formatIp(ip)), ip)
      t.is(parseMac(formatMac(mac)), mac)
    }),
  )
})

test('an IPv6 address survives formatting and parsing, with zeros anywhere', (t) => {
  const group = fc.oneof(fc.constant(0n), fc.bigInt({ min: 0n, max: 0xffffn }))
  fc.assert(
    fc.property(fc.array(group, { minLength: 8, maxLength: 8 }), (groups) => {
      const address = groups.reduce((value, part) => (value << 16n) | part, 0n)
      t.is(parseIpv6(formatIpv6(address)), address)
    }),
    { numRuns: scaled(1000) },
  )
})

for (const [text, canonical] of [
  ['::', '::'],
  ['::1', '::1'],
  ['FD00:0:0:0:0:0:0:2', 'fd00::2'],
  ['2001:db8:0:0:1:0:0:1', '2001:db8::1:0:0:1'],
  ['2001:db8:0:1:1:1:1:1', '2001:db8:0:1:1:1:1:1'],
  ['ffff::', 'ffff::'],
  ['::ffff:10.0.0.1', '::ffff:a00:1'],
] as const)
  test(`${text} in the form of RFC 5952 is ${canonical}`, (t) => {
    t.is(formatIpv6(parseIpv6(text) ?? -1n), canonical)
  })

for (const text of [
  '',
  ':',
  '1',
  '1:2',
  ':::',
  '1::2::3',
  '1:2:3:4:5:6:7:8:9',
  '1:2:3:4:5:6:7::8',
  '12345::',
  'g::',
  '1.2.3.4',
  '1.2.3.4::',
  ':1:2:3:4:5:6:7:8',
  'fe80::1%eth0',
])
  test(`"${text}" is not an IPv6 address`, (t) => {
    t.is(parseIpv6(text), undefined)
  })

for (const text of ['', '1.2.3', '1.2.3.4.5', '01.2.3.4', '256.0.0.1', '1.2.3.-4', ' 1.2.3.4'])
  test(`"${text}" is not an IPv4 address`, (t) => {
    t.is(parseIp(text), undefined)
  })

/** An address with some characters put in, taken out or replaced. */
function near(...texts: readonly string[]) {
  const edit = fc.tuple(fc.nat(45), fc.nat(2), fc.constantFrom('', ...'0019afFg:.:./@` \nİ'))
  return fc
    .tuple(fc.constantFrom(...texts), fc.array(edit, { maxLength: 3 }))
    .map(([text, edits]) =>
      edits.reduce((now, [place, count, put]) => {
        const at = place % (now.length + 1)
        return now.slice(0, at) + put + now.slice(at + count)
      }, text),
    )
}

test('text that is nearly an address is read as Node.js reads it', (t) => {
  const six = near(
    '::',
    'fe80::f816:3eff:fe00:1',
    '1:2:3:4:5:6:7:8',
    '1:2:3:4:5:6:10.0.0.1',
    '::1.2.3.4',
  )
  const hostOf = (text: string) => new URL(`http://[${text}]`).hostname.slice(1, -1)
  fc.assert(
    fc.property(near('10.0.25.255'), six, near('fa:16:3E:00:9b:01'), (ip, ip6, mac) => {
      const [address, address6, station] = [parseIp(ip), parseIpv6(ip6), parseMac(mac)]
      t.is(address === undefined ? undefined : formatIp(address), isIPv4(ip) ? ip : undefined)
      t.is(address6 === undefined ? '' : formatIpv6(address6), isIPv6(ip6) ? hostOf(ip6) : '', ip6)
      const isMac = /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i.test(mac)
      t.is(station === undefined ? '' : formatMac(station), isMac ? mac.toLowerCase() : '')
    }),
    { numRuns: scaled(3000) },
  )
})

test('networks', (t) => {
  const network = { address: 0x0a01_0203, prefixLength: 24 }
  t.deepEqual(parseCidr('10.1.2.3/24'), network)
  t.is(formatCidr(network), '10.1.2.3/24')
  t.is(networkOf(network), 0x0a01_0200)
  t.is(broadcastOf(network), 0x0a01_02ff)
  t.true(contains(network, 0x0a01_02fe))
  t.false(contains(network, 0x0a01_0300))
  t.is(prefixMask(0), 0)
  t.is(prefixMask(32), 0xffff_ffff)
  t.true(overlaps(network, { address: 0x0a00_0000, prefixLength: 8 }))
  t.false(overlaps(network, { address: 0x0a01_0300, prefixLength: 24 }))
  for (const text of ['10.0.0.0/33', '10.0.0.0', '10.0.0.0/', '10.0.0.0/08'])
    t.is(parseCidr(text), undefined)
})

test('group addresses have the lowest bit of the first octet', (t) => {
  t.true(isGroupMac(0x0100_5e00_0001))
  t.true(isGroupMac(0xffff_ffff_ffff))
  t.false(isGroupMac(0x0200_0000_000a))
})
