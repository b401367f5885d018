import test from 'ava'
import { EntryError, matchesName, parseEntry } from '../../topology/policy/entry.ts'
import { formatList, isCanonicalEntry, isReference, parseList } from '../../topology/policy/list.ts'
import { mayOpen } from '../../topology/policy/names.ts'
import fc from '../fast-check.ts'

const egress = (text: string) => parseList(text, 'egress')

test('a list is accepted as people type it', (t) => {
  const wanted = ['db:5432', 'api.stripe.com:443', '*.github.com:443']
  for (const text of [
    'db:5432 api.stripe.com:443 *.github.com:443',
    'db:5432,api.stripe.com:443, *.github.com:443,',
    'db:5432+api.stripe.com:443+*.github.com:443',
    'db:5432\napi.stripe.com:443\n*.github.com:443\n',
    'db:5432\r\n\tapi.stripe.com:443\r\n*.github.com:443\r\n',
    '- db:5432\n- api.stripe.com:443  # payments\n# code\n- "*.github.com:443"\n',
    'DB:5432/TCP API.Stripe.com.:443 *.GitHub.com.:443 db:5432',
    '"db:5432 api.stripe.com:443 *.github.com:443"',
    '\uFEFFdb:5432\u00A0api.stripe.com:443\u200B \u201C*.github.com:443\u201D',
  ])
    t.deepEqual(egress(text), wanted, JSON.stringify(text))
  t.deepEqual(egress(' None\n'), [])
})

test('each kind of peer has a canonical form', (t) => {
  for (const [typed, canonical] of [
    ['Host:22', 'host:22'],
    ['internet:80-443', 'internet:80-443'],
    ['any/icmp', 'any/icmp'],
    ['db/udp', 'db/udp'],
    ['my.app@Shop_back:53-53/udp', 'my.app@shop_back:53/udp'],
    ['Shop/App:80', 'shop/app:80'],
    ['2024/3d.api@proxy:53/udp', '2024/3d.api@proxy:53/udp'],
    ['shop/host/icmp', 'shop/host/icmp'],
    ['10.0.0.0/8:443/udp', '10.0.0.0/8:443/udp'],
    ['10.0.0.1/32', '10.0.0.1'],
    ['2001:DB8:0::1', '2001:db8::1'],
    ['[2001:db8::1]:443', '[2001:db8::1]:443'],
    ['2001:db8::/32:443', '[2001:db8::/32]:443'],
    ['[2001:db8::]/32:443/sctp', '[2001:db8::/32]:443/sctp'],
    ['2001:db8::/32/udp', '2001:db8::/32/udp'],
    ['bücher.example:443', 'xn--bcher-kva.example:443'],
    ['*.Example.com.:443-444/TLS', '*.example.com:443-444/tls'],
    ['1password.com:443', '1password.com:443'],
    ['db:8000\u20138080', 'db:8000-8080'],
  ] as const)
    t.deepEqual(egress(typed), [canonical])
})

test('a bad entry is quoted with its correction', (t) => {
  for (const [typed, correction] of [
    ['https://api.stripe.com/v1/charges?x=1', 'write api.stripe.com:443'],
    ['http://example.com:8080', 'write example.com:8080'],
    ['api.stripe.com/v1', 'write api.stripe.com'],
    ['api.stripe.com:443/v1/charges', 'write api.stripe.com:443'],
    ['api.stripe.com/tls', 'write api.stripe.com:443'],
    ['db:443/tls', 'write db:443'],
    ['[fd00::1]:443/tls', 'write [fd00::1]:443'],
    ['db:https', 'as in db:443'],
    ['db:70000', 'from 1 to 65535'],
    ['db:0', 'from 1 to 65535'],
    ['db:90-80', 'write db:80-90'],
    ['db:*', 'write db'],
    ['db:80/icmp', 'write db/icmp'],
    ['db/tpc', 'must be tcp, tls, udp'],
    ['db/tcp:5432', 'must be tcp, tls, udp'],
    ['db/5432', 'not a valid address'],
    ['shop/app', 'as in shop/app:443'],
    ['shop/app:80/tpc', 'write shop/app:80'],
    ['shop/app:443/tls', 'write shop/app:443'],
    ['shop/app:http', 'as in shop/app:80'],
    ['shop/app@:80', 'NAME@NETWORK'],
    [':8080', 'write any:8080'],
    ['*:443', 'write any:443'],
    ['8080', 'any:8080'],
    ['8080:80', 'to allow every peer, write any:80'],
    ['icmp', 'write any/icmp'],
    ['*github.com:443', 'every name in the domain with *.github.com:443'],
    ['.github.com', 'every name in the domain with *.github.com'],
    ['api.*.github.com:443', 'every name in the domain with *.github.com:443'],
    ['a..com', 'labels of 1 to 63'],
    ['10.0.0.5/24:80', 'write 10.0.0.0/24:80 for the subnet, or 10.0.0.5:80 for the address'],
    ['10.0.0.300', 'not a valid address'],
    ['10.0.*.*', 'not a valid address'],
    ['localhost:5432', 'write host:5432'],
    ['host.docker.internal:53/udp', 'write host:53/udp'],
    ['db;web', 'NAME@NETWORK'],
  ] as const) {
    const { message } = t.throws(() => egress(`web:80/udp,host ${typed}`), {
      instanceOf: EntryError,
    })
    t.true(message.startsWith(`invalid entry "${typed}": `), message)
    t.true(message.includes(correction), message)
  }
})

test('a bad list is rejected with a remedy', (t) => {
  t.throws(() => egress('db:80,443'), { message: /"443".*write db:443$/ })
  t.throws(() => egress(' \n'), { message: /write none/ })
  t.throws(() => egress('none db:80'), { message: /cannot be combined/ })
  t.throws(() => egress('db:80 # the database web:80\n'), { message: /use a \| block/ })
  t.throws(() => egress('postgres://app:secret@db/shop'), {
    message: /"postgres:\/\/db\/shop".*db:5432$/,
  })
  t.throws(() => parseList('example.com:80', 'ingress'), { message: /only in an egress list/ })
  const many = Array.from({ length: 257 }, (_, at) => `a:${at + 1}`)
  t.throws(() => egress(many.join(' ')), { message: /at most 256 entries/ })
})

test('any text is either rejected or has a canonical form that parses to itself', (t) => {
  const pieces = [
    ...'*.:/@-[], \n#"',
    'db',
    'com',
    '10',
    '0',
    '443',
    'udp',
    '::',
    '://',
    'ü',
    'none',
    'any',
    'host',
    'shop/',
  ]
  const texts = fc.array(fc.constantFrom(...pieces), { maxLength: 9 }).map((all) => all.join(''))
  const isStable = (text: string) => {
    let list: string[]
    try {
      list = egress(text)
    } catch (error) {
      return error instanceof EntryError
    }
    return (
      list.every((entry) => isReference(entry) || isCanonicalEntry(entry, 'egress')) &&
      `${egress(formatList(list))}` === `${list}`
    )
  }
  t.notThrows(() => fc.assert(fc.property(texts, isStable), { numRuns: 20_000 }))
})

test('a wildcard matches any depth, but not its domain', (t) => {
  const names = ['github.com', 'api.github.com', 'a.b.github.com', 'evilgithub.com', '.github.com']
  t.deepEqual(
    names.filter((name) => matchesName('*.github.com', name)),
    names.slice(1, 3),
  )
  t.deepEqual(parseEntry('db', 'egress'), {
    peer: { kind: 'container', name: 'db', network: undefined },
    protocol: undefined,
    ports: undefined,
  })
})

test('an answer opens private addresses only for an exact name, and special addresses never', (t) => {
  const opened = (pattern: string) =>
    [
      '203.0.113.9',
      '2001:db8::9',
      '10.0.0.9',
      'fd00::9',
      '169.254.169.254',
      '127.0.0.1',
      '::1',
      '::ffff:10.0.0.9',
      'fe80::1',
    ].filter((address) => mayOpen(pattern, address, 'remote'))
  t.deepEqual(opened('*.example.com'), ['203.0.113.9', '2001:db8::9'])
  t.deepEqual(opened('example.com'), ['203.0.113.9', '2001:db8::9', '10.0.0.9', 'fd00::9'])
  t.false(mayOpen('example.com', '203.0.113.9', 'host'))
  t.true(mayOpen('example.com', '203.0.113.9', 'local'))
  t.false(mayOpen('*.example.com', '203.0.113.9', 'local'))
  for (const metadata of ['fd00:ec2::254', 'fd20:ce::254', '100.100.100.200', '64:ff9b::a9fe:a9fe'])
    t.false(mayOpen('example.com', metadata, 'remote'), metadata)
  t.true(mayOpen('*.example.com', '64:ff9b::cb00:710e', 'remote'))
  t.false(mayOpen('*.example.com', '64:ff9b::a00:5', 'remote'))
})
