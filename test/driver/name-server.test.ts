import test from 'ava'
import dns from 'dns-packet'
import { nameFilter } from '../../driver/dns/redirect.ts'
import { respondToQuery } from '../../driver/dns/server.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

const names = new Map([
  ['db', ['10.3.0.2', 'fd00:3::2']],
  ['web', Array.from({ length: 200 }, (_, at) => `10.3.1.${at}`)],
])

function resolve(name: string, type: dns.RecordType, id = 7) {
  const question = dns.encode({ id, type: 'query', questions: [{ name, type }] })
  const bytes = respondToQuery(question, names) ?? Buffer.alloc(0)
  const { answers = [], flags = 0, flag_tc } = dns.decode(bytes)
  const addresses = answers.map((answer) => ('data' in answer ? answer.data : ''))
  return { addresses, code: flags & 0xf, isTruncated: flag_tc, size: bytes.length }
}

test('a name resolves in both address families, regardless of case', (t) => {
  t.deepEqual(resolve('DB', 'A').addresses, ['10.3.0.2'])
  t.deepEqual(resolve('db', 'AAAA').addresses, ['fd00:3::2'])
})

test('a name without matching records or a removed name does not yield NXDOMAIN', (t) => {
  const { addresses, code } = resolve('web', 'AAAA')
  t.deepEqual([addresses, code], [[], 0])
  t.is(resolve('gone', 'A').code, 2)
})

test('a response has as many addresses as fit, in rotating order', (t) => {
  const [one, other] = [resolve('web', 'A', 1), resolve('web', 'A', 150)]
  t.deepEqual([one.addresses[0], other.addresses[0]], ['10.3.1.1', '10.3.1.150'])
  t.true(one.size <= 512 && one.addresses.length > 20 && !one.isTruncated)
})

test('responses are ignored, and malformed queries do not throw', (t) => {
  const questions = [{ name: 'db', type: 'A' as const }]
  t.is(respondToQuery(dns.encode({ type: 'response', questions }), names), undefined)
  const damage = fc.array(fc.tuple(fc.nat(19), fc.nat(255)), { maxLength: 4 })
  fc.assert(
    fc.property(damage, fc.nat(24), (changes, size) => {
      const message = dns.encode({ type: 'query', questions })
      for (const [at, byte] of changes) message[at] = byte
      return (respondToQuery(message.subarray(0, size), names)?.length ?? 0) <= 512
    }),
    { numRuns: scaled(2_000) },
  )
})

test('names of equal length share a rule, and names are never inserted as text', (t) => {
  const filter = nameFilter(['db', 'mq', 'a"; flush ruleset', 'no..label'], 4000)
  t.true(filter.includes('@th,160,32 & 0xffdfdfff == { 0x02444200, 0x024d5100 }'))
  t.is(filter.match(/dport set/g)?.length, 2)
  t.notRegex(filter, /flush/)
  t.notRegex(nameFilter([], 0), /chain/)
})

test('thousands of names need only a few rules, wherever they differ', (t) => {
  const all = Array.from({ length: 2_000 }, (_, n) => [
    `${1000 + n}.a-long-network-name`,
    `a-long-project-web-${1000 + n}`,
  ])
  t.is(nameFilter(all.flat(), 4000).match(/dport set/g)?.length, 2)
})
