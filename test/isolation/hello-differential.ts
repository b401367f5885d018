/**
 * A differential test of the check of server names. The same segments of generated hellos go to a datapath that checks
 * names, with and without its agent, and to the agent's own inspector. A real TLS server reads what has passed.
 */
import { deepEqual, equal } from 'node:assert/strict'
import { Duplex } from 'node:stream'
import { setImmediate } from 'node:timers/promises'
import { connect, createServer } from 'node:tls'
import type { TestFn } from 'ava'
import { tcpAck, tcpRst } from '../../packet/tcp.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import type { World } from '../datapath/net.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { padding, records, serverNames } from './client-hello.ts'
import { type Bytes, u16 } from './frames.ts'
import { isReset, openSite } from './server-names.ts'
import { hostile } from './suite.ts'
import { serverAt, TlsLink } from './tls-link.ts'

const policy = { egress: ['a.example:443', '*.w.example:443/tls'] }
const isListed = (name: string) => /^(a|([\w-]+\.)+w)\.example\.?$/i.test(name)
const segmentMax = 1_200
/** A segment with this TTL passes the host, but does not reach the server. */
const shortTtl = 4

/** Returns a socket whose peer sends `input`, and gives its own bytes to `onWrite`. */
function socketWith(input: Bytes, onWrite: (bytes: Buffer) => void): Duplex {
  const write = (bytes: Buffer, _: unknown, done: () => void) => {
    onWrite(bytes)
    done()
  }
  const socket = new Duplex({ read: () => undefined, write })
  if (input.length > 0) socket.push(Buffer.from(input))
  return socket
}

/** Returns the body before the extensions, and the extensions of a real client's hello without a name. */
async function recordHello(): Promise<{ head: Bytes; extensions: Bytes[] }> {
  const bytes = await new Promise<Buffer>((resolve) => connect({ socket: socketWith([], resolve) }))
  let at = 43
  for (const size of [1, 2, 1]) at += size + bytes.readUIntBE(at, size)
  const head = [...bytes.subarray(9, at)]
  const extensions: Bytes[] = []
  for (at += 2; at < bytes.length; at += 4 + bytes.readUInt16BE(at + 2))
    extensions.push([...bytes.subarray(at, at + 4 + bytes.readUInt16BE(at + 2))])
  return { head, extensions: extensions.filter(([, type]) => type !== 21) }
}

/** Returns the name that a real server finds in a stream, an empty one for a hello without any, or else undefined. */
async function nameAtServer(stream: Bytes): Promise<string | undefined> {
  let found: string | undefined
  const server = createServer({
    SNICallback: (name, done) => {
      found = name
      done(new Error('the name is all that the test needs'))
    },
  })
  // Without a certificate, this is how far a valid hello gets.
  server.on('tlsClientError', ({ message }) => {
    if (/no shared cipher|no suitable signature/.test(message)) found ??= ''
  })
  const socket = socketWith(stream, () => undefined)
  server.emit('connection', socket)
  for (let turn = 0; turn < 4; turn++) await setImmediate()
  socket.destroy()
  return found
}

const sometimes = <T>(arbitrary: fc.Arbitrary<T>) =>
  fc.oneof({ weight: 5, arbitrary: fc.constant(undefined) }, arbitrary)
const anyName = fc.constantFrom(
  ...['a.example', 'a.example', 'A.Example.', 'x.w.example', 'y.z.w.example', 'b.example'],
  ...['w.example', 'a.example.test', 'aa.example', 'b.example\0.w.example', 'x..w.example'],
)
const anyHello = fc.record({
  name: anyName,
  namePlace: fc.nat(20),
  /** The kernel reads a hello of up to about 4 kB. */
  paddingSize: fc.oneof(
    { weight: 5, arbitrary: fc.nat(1_800) },
    fc.integer({ min: 2_000, max: 9_000 }),
  ),
  paddingPlace: fc.nat(20),
  oddity: sometimes(fc.constantFrom('no name', 'two names', 'two extensions')),
  recordSize: sometimes(fc.integer({ min: 3, max: 600 })),
  /** Changes one byte near the start or near the name, where the lengths are. */
  mutation: sometimes(fc.record({ isAtName: fc.boolean(), at: fc.nat(90), value: fc.nat(255) })),
})
type Hello = typeof anyHello extends fc.Arbitrary<infer T> ? T : never

function build({ head, extensions }: Awaited<ReturnType<typeof recordHello>>, hello: Hello) {
  const { name, namePlace, paddingSize, paddingPlace, oddity, recordSize, mutation } = hello
  const named = oddity === 'two names' ? serverNames(name, 'b.example') : serverNames(name)
  const all = extensions.toSpliced(paddingPlace, 0, padding(paddingSize))
  if (oddity !== 'no name') all.splice(namePlace, 0, named)
  if (oddity === 'two extensions') all.push(serverNames('b.example'))
  const body = [...head, ...u16(all.flat().length), ...all.flat()]
  const bytes = [...records([1, 0, ...u16(body.length), ...body], recordSize)]
  const nameAt = Math.max(9, Buffer.from(bytes).indexOf(name))
  if (mutation !== undefined)
    bytes[mutation.isAtName ? nameAt - 9 + (mutation.at % 12) : mutation.at] = mutation.value
  const isUsual = [oddity, recordSize, mutation].every((part) => !part) && bytes.length <= 3_900
  return { bytes, nameAt, isAllowed: isUsual && isListed(name) }
}

const anyCase = fc.record({
  family: fc.constantFrom('ip' as const, 'ip6' as const),
  hello: anyHello,
  cuts: fc.array(fc.record({ isAtName: fc.boolean(), at: fc.nat(60) }), { maxLength: 4 }),
  /** Segments that are sent in between: early, again, with another size, or with the bytes of another name. */
  extras: fc.array(
    fc.record({ place: fc.nat(12), part: fc.nat(12), parts: fc.nat(2), isOther: fc.boolean() }),
    { maxLength: 4 },
  ),
  losses: fc.array(fc.boolean(), { minLength: 12, maxLength: 12 }),
  prefersNewBytes: fc.boolean(),
})
type Case = typeof anyCase extends fc.Arbitrary<infer T> ? T : never

interface Step {
  readonly at: number
  readonly data: Bytes
  readonly isLost: boolean
}

/** Returns the segments. The last ones send the whole stream again, as a client does after a loss. */
function stepsOf({ cuts, extras, losses }: Case, bytes: Bytes, nameAt: number): readonly Step[] {
  const stream = [...bytes, 23, 3, 3, 0, 1, 0]
  const other = stream.with(nameAt, 0x62)
  const fixed = stream.flatMap((_, at) => (at % segmentMax === 0 ? [at] : []))
  const chosen = cuts.map(({ isAtName, at }) => (isAtName ? nameAt - 9 + (at % 24) : at))
  const starts = [...new Set([...fixed, ...chosen])].filter((at) => at < stream.length)
  starts.sort((a, b) => a - b)
  const segment = (from: Bytes, part: number, parts = 0) => {
    const at = starts[part % starts.length] ?? 0
    const end = starts[(part % starts.length) + 1 + parts] ?? from.length
    return { at, data: from.slice(at, Math.min(end, at + segmentMax)) }
  }
  const inOrder = starts.map((_, part) => segment(stream, part))
  const mixed = [...inOrder]
  for (const { place, part, parts, isOther } of extras)
    mixed.splice(place, 0, segment(isOther ? other : stream, part, parts))
  return [
    ...mixed.map((step, index) => ({ ...step, isLost: losses[index] === true })),
    ...inOrder.map((step) => ({ ...step, isLost: false })),
  ]
}

/** Sends the segments until the client is reset. Returns which have passed, and the server's stream. */
function run(link: TlsLink, steps: readonly Step[], prefersNewBytes: boolean) {
  const received = new Map<number, number>()
  const stream: number[] = []
  const passed = [link.connect()]
  for (const { at, data, isLost } of steps) {
    const sent = { flags: tcpAck, sequence: 101 + at, acknowledgment: 901, data }
    const hasPassed = link.fromClient({ ...sent, ttl: isLost ? shortTtl : undefined })
    passed.push(hasPassed)
    if (link.atClient.some(isReset)) break
    if (!hasPassed || isLost) continue
    for (const [index, byte] of data.entries())
      if (prefersNewBytes || !received.has(at + index)) received.set(at + index, byte)
    while (received.has(stream.length)) stream.push(received.get(stream.length) ?? 0)
    link.acknowledge(stream.length)
  }
  return { passed, stream }
}

/** Registers the property test. The datapath of `world` must check names. */
export function testHellos(test: TestFn, world: () => World, runs: fc.Parameters<unknown>): void {
  test.serial(
    `the datapath and the inspector agree, and a server gets no denied name (SEED=${seed})`,
    async (t) => {
      t.timeout(900_000)
      const real = await recordHello()
      const datapath = await openSite(world(), policy)
      const inspector = await openSite(memoryWorld(new MemoryDatapath()), policy)
      for (const site of [datapath, inspector])
        site.setResolved(hostile, '*.w.example', Object.values(serverAt))
      const served = { usual: 0, unusual: 0 }
      let port = 1_000
      const property = fc.asyncProperty(anyCase, async (given) => {
        const { bytes, nameAt, isAllowed } = build(real, given.hello)
        const steps = stepsOf(given, bytes, nameAt)
        const [inspected, checked, alone] = [inspector, datapath, datapath].map((site, index) => {
          const link = new TlsLink(site, given.family, port++)
          link.hasAgent = index < 2
          const result = run(link, steps, given.prefersNewBytes)
          // An open connection would keep its hello.
          link.fromClient({ flags: tcpRst, sequence: 101 + result.stream.length })
          return result
        })
        if (!inspected || !checked || !alone) return
        deepEqual(checked.passed, inspected.passed)
        if (isAllowed && !given.extras.some(({ isOther }) => isOther)) {
          deepEqual(alone.passed, inspected.passed)
          equal(alone.stream.length > bytes.length, true, 'an allowed hello has not arrived')
        }
        for (const { stream } of [checked, alone]) {
          const name = await nameAtServer(stream)
          if (name === undefined) continue
          equal(isListed(name), true, `the server has read the name ${JSON.stringify(name)}`)
          served[isAllowed ? 'usual' : 'unusual']++
        }
      })
      await fc.assert(property, runs)
      t.log(served)
      t.true(served.usual > 0, 'no hello ever reached the server')
      t.is(await nameAtServer(build(real, { ...plain, name: 'b.example' }).bytes), 'b.example')
      t.is(await nameAtServer(build(real, { ...plain, oddity: 'no name' }).bytes), '')
    },
  )
}

const plain: Hello = {
  ...{ name: 'a.example', namePlace: 0, paddingSize: 0, paddingPlace: 0 },
  ...{ oddity: undefined, recordSize: undefined, mutation: undefined },
}
