/** The parser of the TLS ClientHello, against real hellos, against OpenSSL as a server, and with arbitrary bytes. */
import { Duplex } from 'node:stream'
import { connect, TLSSocket } from 'node:tls'
import test from 'ava'
import { helloSizeMax, readClientHello } from '../../packet/client-hello.ts'
import { scaled, seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { hello, helloMessage, padding, records, serverNames } from '../isolation/client-hello.ts'

const read = (bytes: Iterable<number>) => readClientHello(Uint8Array.from(bytes))

/** Returns the first bytes that OpenSSL sends. */
function realHello(options: Parameters<typeof connect>[0] & object): Promise<Buffer> {
  return new Promise((resolve) => {
    const socket = new Duplex({
      read() {},
      write(bytes) {
        resolve(Buffer.from(bytes))
        socket.destroy()
      },
    })
    connect({ ...(options as object), socket }).on('error', () => {})
  })
}

/** Returns the name that OpenSSL finds in a stream, or undefined if it finds none. */
function nameOfServer(bytes: Uint8Array): Promise<string | undefined> {
  return new Promise((resolve) => {
    const socket = new Duplex({ read() {}, write: (_, __, done) => done() })
    const server = new TLSSocket(socket, {
      isServer: true,
      SNICallback(name) {
        resolve(name.toLowerCase())
        server.destroy()
      },
    })
    server.on('_tlsError', () => resolve(undefined)).on('error', () => resolve(undefined))
    socket.push(bytes)
    // The stream is in memory, so the server has read all of it after these turns of the event loop.
    setImmediate(() => setImmediate(() => resolve(undefined)))
  })
}

for (const maxVersion of ['TLSv1.2', 'TLSv1.3'] as const)
  test(`each prefix of OpenSSL's hello for ${maxVersion} is partial, and the whole has the name`, async (t) => {
    const bytes = await realHello({ servername: 'Packages.Example.com', maxVersion } as never)
    const name = 'packages.example.com'
    const nameEnd = bytes.indexOf('Packages') + name.length
    for (let size = 1; size < bytes.length; size++)
      t.deepEqual(read(bytes.subarray(0, size)), {
        kind: 'partial',
        name: size < nameEnd ? undefined : name,
      })
    t.deepEqual(read([...bytes, 23, 3, 3]), { kind: 'complete', name, size: bytes.length })
    t.is(await nameOfServer(bytes), name)
  })

test('a hello may be split into records of any size', (t) => {
  for (const size of [1, 2, 3, 4, 5, 40]) {
    const bytes = records(helloMessage(padding(9), serverNames('a.example')), size)
    t.deepEqual(read(bytes), { kind: 'complete', name: 'a.example', size: bytes.length })
  }
})

const good = helloMessage(serverNames('a.example'))
for (const [title, bytes] of Object.entries({
  'plain HTTP': [...Buffer.from('G')],
  'SSL 2': [0x80, 0x2e, 1, 3, 1],
  'no name': records(helloMessage(padding(4))),
  'an empty name': hello(''),
  'two names': records(helloMessage(serverNames('a.example', 'b.example'))),
  'two extensions': records(helloMessage(serverNames('a.example'), serverNames('b.example'))),
  'a zero byte in the name': hello('b.example\0.a.example'),
  'two trailing dots': hello('a.example..'),
  'a wildcard': hello('*.example'),
  'a name that is not ASCII': hello('ä.example'),
  'a second message in the record': records([...good, ...good]),
  'an empty record': [22, 3, 1, 0, 0, ...records(good)],
  'an alert between its records': [...records(good.slice(0, 9)), 21, 3, 1, 0, 2, 1, 0],
  'another message': records([2, ...good.slice(1)]),
  'too many bytes': hello('a.example', helloSizeMax).slice(0, 9),
  'too many records': records(helloMessage(padding(3_000), serverNames('a.example')), 1),
}))
  test(`a stream with ${title} is not valid`, (t) => {
    t.deepEqual(read(bytes), { kind: 'invalid' })
  })

test(`no damaged hello has one name here and another for OpenSSL (SEED=${seed})`, async (t) => {
  const real = [...(await realHello({ servername: 'a.example' } as never))]
  const twice = records(
    helloMessage(serverNames('a.example'), [0, 99, ...serverNames('b.example').slice(2)]),
  )
  const anyEdit = fc.tuple(
    fc.nat(200),
    fc.constantFrom(0, 1, 1, 1, 2),
    fc.array(fc.constantFrom(0, 0, 1, 5, 22, 98, 255), { maxLength: 2 }),
  )
  const bases = fc.constantFrom(real, twice, records(real.slice(5), 50))
  let compared = 0
  const property = fc.asyncProperty(
    bases,
    fc.array(anyEdit, { maxLength: 3 }),
    fc.nat(400),
    async (base, edits, cut) => {
      const bytes = [...base]
      for (const [at, removed, added] of edits) bytes.splice(at, removed, ...added)
      const [whole, part] = [read(bytes), read(bytes.slice(0, cut))]
      // More bytes never make an invalid stream valid, and never change a name.
      if (whole.kind === 'invalid') return
      t.not(part.kind, 'invalid')
      if (part.kind !== 'invalid' && part.name !== undefined) t.is(whole.name, part.name)
      const theirs = await nameOfServer(Uint8Array.from(bytes))
      if (theirs !== undefined) t.deepEqual([whole.kind, whole.name], ['complete', theirs])
      compared += Number(theirs !== undefined)
    },
  )
  await fc.assert(property, { numRuns: scaled(1_000) })
  t.true(compared > 0)
})

test(`arbitrary bytes never make the parser fail (SEED=${seed})`, (t) => {
  const start = fc.constantFrom(
    [],
    [22, 3, 1],
    [22, 3, 1, 0, 60, 1, 0, 0, 56],
    hello('a.example').slice(0, 52),
  )
  fc.assert(
    fc.property(start, fc.uint8Array({ maxLength: 120 }), (head, rest) => {
      const result = read([...head, ...rest])
      t.true(result.kind === 'invalid' || /^[\w.-]+$/.test(result.name ?? 'none'))
    }),
    { numRuns: scaled(5_000) },
  )
})
