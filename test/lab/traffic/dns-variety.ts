/** Queries and responses that vary in everything that a DNS proxy could change. */
import dns from 'dns-packet'
import type { SeenQuery } from '../dns-upstream.ts'

const week = 7 * 86_400
const cookie = { code: 10, data: Buffer.alloc(8, 1) }
const edns = (more: object = {}) =>
  ({ type: 'OPT', name: '.', udpPayloadSize: 4_096, ...more }) as dns.OptAnswer

function queryFor(name: string, type = 'A', more: dns.Packet = {}): Buffer {
  const questions = [{ name, type: type as dns.RecordType }]
  return dns.encode({ id: 7, flags: dns.RECURSION_DESIRED, questions, ...more })
}

/** Returns the query of a validating client. */
export function signedQuery(name: string): Buffer {
  return queryFor(name, 'A', {
    flags: dns.RECURSION_DESIRED | dns.CHECKING_DISABLED,
    additionals: [edns({ flags: dns.DNSSEC_OK, options: [cookie] })],
  })
}

/** Each query over both transports. */
export const variedQueries = Object.entries({
  'mixed case': queryFor('A.tEsT'),
  'AD without RD': queryFor('a.test', 'A', { flags: dns.AUTHENTIC_DATA }),
  DNSSEC: signedQuery('a.test'),
  HTTPS: queryFor('a.test', 'UNKNOWN_65'),
  ANY: queryFor('a.test', 'ANY'),
  CHAOS: dns.encode({ questions: [{ name: 'version.bind', type: 'TXT', class: 'CH' }] }),
  'EDNS version': queryFor('a.test', 'A', { additionals: [edns({ ednsVersion: 1 })] }),
  NXDOMAIN: queryFor('missing.test'),
  REFUSED: queryFor('refused.test'),
  SERVFAIL: signedQuery('bogus.test'),
  FORMERR: signedQuery('old.test'),
  truncated: queryFor('partial.test'),
  'over 1,232 bytes': queryFor('large.test', 'A', { additionals: [edns()] }),
}).flatMap(([title, query]) =>
  (['udp', 'tcp'] as const).map((transport) => ({
    title: `${title}, ${transport}`,
    query,
    transport,
  })),
)

const rcodes: Readonly<Record<string, number>> = { old: 1, bogus: 2, missing: 3, refused: 5 }

/** Responds like a validating resolver, as the `tamper` of a mock. The first label selects the response. */
export function variedResponse(_: dns.Packet, { name, bytes, transport }: SeenQuery): dns.Packet[] {
  const query = dns.decode(bytes)
  const { id, questions, additionals = [] } = query
  const [label = ''] = name.split('.')
  const isSigned = additionals.some((record) => record.type === 'OPT' && record.flag_do)
  const rcode = rcodes[label] ?? 0
  const address = (at: number) => ({ type: 'A', name, ttl: week, data: `44.1.0.${at}` }) as const
  const addresses = Array.from({ length: label === 'large' ? 51 : 1 }, (_, at) => address(at + 1))
  const signatures = (length: number) => Array(isSigned ? length : 0).fill(signatureOf(name))
  const flags =
    (query.flags ?? 0) |
    rcode |
    (isSigned ? dns.AUTHENTIC_DATA : 0) |
    (label === 'partial' && transport === 'udp' ? dns.TRUNCATED_RESPONSE : 0)
  return [
    {
      ...{ id, type: 'response', flags, questions },
      answers: rcode === 0 ? [...addresses, ...signatures(1)] : [],
      authorities: label === 'missing' ? signatures(8) : [],
      // A server omits optional records over UDP, without setting TC.
      additionals: [address(98), ...(transport === 'tcp' ? [address(99)] : []), ...additionals],
    },
  ]
}

function signatureOf(name: string): dns.Answer {
  const key = { algorithm: 8, keyTag: 1, signersName: 'test', signature: Buffer.alloc(256, 1) }
  const times = { originalTTL: week, inception: 1, expiration: 2 }
  return { type: 'RRSIG', name, ttl: week, data: { typeCovered: 'A', labels: 2, ...key, ...times } }
}
