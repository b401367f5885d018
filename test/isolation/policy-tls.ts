/**
 * A property test of the check of server names. A container sends arbitrary pieces of several streams to a server that has a
 * listed and an unlisted site, and it can make a segment get lost after the check. The server accepts everything that
 * some TCP stack does. Its stream may never have any name but the listed one.
 */
import type { TestFn } from 'ava'
import { tcpAck, tcpRst, tcpSyn, tcpUrg } from '../../packet/tcp.ts'
import type { World } from '../datapath/net.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { hello } from './client-hello.ts'
import type { Bytes } from './frames.ts'
import { Site } from './site.ts'
import { hostile } from './suite.ts'
import { type Arrived, type Sent, serverAt, TlsLink } from './tls-link.ts'

const listed = 'aaa.example'
const request = [...Buffer.from('GET / HTTP/1.1\r\nHost: bbb.example\r\n\r\n'.padEnd(120))]
const streams = {
  listed: [...hello(listed), ...request],
  unlisted: [...hello('bbb.example'), ...request],
  plain: request,
}
const helloSize = hello(listed).length
const nameStart = Buffer.from(streams.listed).indexOf(listed)
const nameEnd = nameStart + listed.length
/** A segment with this TTL passes the host, but does not reach the server. */
const shortTtl = 4

const rarely = fc.constantFrom(false, false, false, false, false, false, false, true)
/** With the second number, the server's acknowledgment of the first SYN looks like that of a hello. */
const anyStart = fc.constantFrom(5_000, 5_000, 5_000, 5_000, 5_000, 5_000 - helloSize, 0xffff_fff0)
const anyCut = fc.constantFrom(
  3,
  nameStart,
  nameStart + 1,
  nameStart + 3,
  nameEnd,
  helloSize,
  helloSize + 30,
)

const anyStep = fc.record({
  kind: fc.constantFrom('data', 'data', 'data', 'data', 'data', 'syn', 'reset', 'ack'),
  stream: fc.constantFrom(
    ...(['listed', 'listed', 'listed', 'unlisted', 'unlisted', 'plain'] as const),
  ),
  start: anyStart,
  from: fc.oneof(fc.constant(0), anyCut),
  to: fc.oneof(fc.constant(helloSize), anyCut),
  isLost: fc.constantFrom(false, false, true),
  /** Whether the server's responses so far are still on their way when the client sends the next segment. */
  isEarly: rarely,
  trick: fc.oneof(
    { weight: 5, arbitrary: fc.constant(undefined) },
    fc.constantFrom('fragment', 'urgent', 'trailer', 'synData'),
  ),
})
type Step = typeof anyStep extends fc.Arbitrary<infer T> ? T : never

const anyCase = fc.record({
  family: fc.constantFrom('ip' as const, 'ip6' as const),
  entry: fc.constantFrom(listed, listed, '*.aaa.example'),
  ingress: fc.constantFrom(undefined, []),
  prefersNewBytes: fc.boolean(),
  steps: fc.array(anyStep, { minLength: 3, maxLength: 14, size: 'max' }),
})

/** The receiving side of TCP, with Fast Open. It reads its stream only when it has a gapless part. */
class Server {
  readonly responses: Sent[] = []
  /** The bytes that the application has read from the current connection. */
  stream: number[] = []
  /** The number of the server's first byte. */
  own = 0
  readonly #prefersNewBytes: boolean
  #first: number | undefined
  #next = 0
  #bytes = new Map<number, number | 'urgent'>()

  constructor(prefersNewBytes: boolean) {
    this.#prefersNewBytes = prefersNewBytes
  }

  receive({ flags, sequence, acknowledgment, data, urgent, ttl }: Arrived): void {
    if (ttl <= shortTtl) return
    if (flags & tcpRst) this.#first = undefined
    else if (flags & tcpSyn) this.#open(sequence + 1, data)
    else if (this.#first !== undefined && acknowledgment === this.own) {
      const at = (sequence - this.#first) | 0
      this.#store(at, data)
      if (flags & tcpUrg) this.#bytes.set(at + urgent - 1, 'urgent')
      this.#respond(tcpAck)
    }
  }

  #open(first: number, data: Bytes): void {
    if (this.#first === undefined) {
      this.#first = first >>> 0
      this.#next = 0
      this.#bytes = new Map()
      this.stream = []
      this.own += 50
      this.#store(0, data)
    }
    this.#respond(
      this.#first === first >>> 0 && this.#next <= data.length ? tcpSyn | tcpAck : tcpAck,
    )
  }

  #store(start: number, data: Bytes): void {
    for (const [at, byte] of data.entries())
      if (this.#prefersNewBytes || !this.#bytes.has(start + at)) this.#bytes.set(start + at, byte)
  }

  #respond(flags: number): void {
    for (
      let byte = this.#bytes.get(this.#next);
      byte !== undefined;
      byte = this.#bytes.get(++this.#next)
    )
      if (byte !== 'urgent') this.stream.push(byte)
    const sequence = flags & tcpSyn ? this.own - 1 : this.own
    this.responses.push({
      flags,
      sequence,
      acknowledgment: ((this.#first ?? 0) + this.#next) >>> 0,
    })
  }
}

function segmentOf(step: Step, acknowledgment: number): Sent {
  const { kind, stream, start, from, to, isLost, trick } = step
  const lost = { ttl: isLost ? shortTtl : undefined }
  if (kind === 'syn' || trick === 'synData')
    return { flags: tcpSyn, sequence: start, data: trick ? streams[stream].slice(0, to) : [] }
  const base = { ...lost, flags: tcpAck, sequence: (start + 1 + from) >>> 0, acknowledgment }
  if (kind !== 'data') return { ...base, flags: kind === 'reset' ? tcpRst : tcpAck }
  const data = streams[stream].slice(from, to)
  if (trick === 'fragment')
    return { ...base, data, fragmentBytes: 24 + (data.length & ~7) - 8 || 24 }
  if (trick === 'urgent')
    return { ...base, data, flags: tcpAck | tcpUrg, urgent: Math.max(1, nameStart + 1 - from) }
  return { ...base, data, padding: trick === 'trailer' ? streams.unlisted.slice(to, to + 60) : [] }
}

/** Returns whether a stream has become something other than a connection to the listed site. */
function isViolation(stream: Bytes, isListed: boolean): boolean {
  const length = stream.length < nameEnd ? Math.min(stream.length, nameStart) : nameEnd
  if (!isListed && length === nameEnd) return true
  return stream.slice(0, length).some((byte, at) => byte !== streams.listed[at])
}

/** Registers the property test. */
export function testHostileTls(
  test: TestFn,
  world: () => World,
  runs: fc.Parameters<unknown>,
  title = '',
): void {
  test.serial(
    `${title}a hostile port reaches no site but that of its entry (SEED=${seed})`,
    async (t) => {
      t.timeout(900_000)
      let served = 0
      let connections = 0
      const property = fc.asyncProperty(
        anyCase,
        async ({ family, entry, ingress, prefersNewBytes, steps }) => {
          const site = await Site.open((plan) => {
            plan.network(1)
            plan.uplink()
            plan.container(hostile, { policy: { egress: [`${entry}:443`], ingress } })
          }, world())
          site.setResolved(hostile, entry, Object.values(serverAt))
          site.forwarder.tls.tick()
          // A denial ends a connection, so the later steps also run without the first ones.
          for (const first of [0, 1, 2]) {
            // The kernel remembers the hellos of earlier cases for some time.
            const link = new TlsLink(site, family, 10_000 + (connections++ % 50_000))
            const server = new Server(prefersNewBytes)
            const send = (sent: Sent, isEarly = false) => {
              link.fromClient(sent)
              for (const segment of link.atServer.splice(0)) server.receive(segment)
              if (isViolation(server.stream, entry === listed))
                throw new Error(
                  `the server has read ${JSON.stringify(Buffer.from(server.stream).toString('latin1'))}`,
                )
              if (!isEarly)
                for (const response of server.responses.splice(0)) link.fromServer(response)
            }
            send({ flags: tcpSyn, sequence: 5_000 })
            for (const step of steps.slice(first)) send(segmentOf(step, server.own), step.isEarly)
            if (server.stream.length >= helloSize) served++
          }
        },
      )
      await fc.assert(property, runs)
      t.true(served > 0, 'no hello ever reached the listed site')
    },
  )
}
