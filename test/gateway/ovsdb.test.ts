/** Tests of the OVSDB client and its JSON stream parser. */
import { Duplex } from 'node:stream'
import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { JsonStream } from '../../vtep/json-stream.ts'
import { Ovsdb } from '../../vtep/ovsdb.ts'

test('messages are parsed wherever the stream is split, whatever their strings contain', (t) => {
  const messages = [{ a: '}{"\\', b: { c: ['ü€'] } }, {}, { d: '\\"}' }]
  const bytes = Buffer.from(messages.map((message) => JSON.stringify(message)).join(' \n'))
  for (let at = 0; at <= bytes.length; at++) {
    const stream = new JsonStream(100)
    t.deepEqual(
      [...stream.take(bytes.subarray(0, at)), ...stream.take(bytes.subarray(at))],
      messages,
    )
  }
})

test('a port description in Latin-1 does not end the session', (t) => {
  const bytes = Buffer.from('{"a":"café"}{"b":1}', 'latin1')
  t.deepEqual(new JsonStream(100).take(bytes), [{ a: 'caf\uFFFD' }, { b: 1 }])
})

test('invalid or oversized JSON is rejected', (t) => {
  for (const text of ['SSH-2.0', '{nothing}', `{"a":"${'a'.repeat(100)}`])
    t.throws(() => new JsonStream(100).take(Buffer.from(text)), { code: 'PROTOCOL' })
})

function open(t: ExecutionContext, ms = 60_000) {
  const [sent, received]: [unknown[], unknown[]] = [[], []]
  const socket = new Duplex({
    read() {},
    write(chunk, _, done) {
      sent.push(JSON.parse(chunk))
      done()
    },
  })
  const client = new Ovsdb(socket, (method) => received.push(method), {
    idleMs: ms,
    responseMs: ms,
    sizeMax: 1000,
  })
  t.teardown(() => client.close())
  const send = (...all: readonly object[]) =>
    socket.push(all.map((message) => JSON.stringify(message)).join(''))
  return { client, socket, sent, received, send }
}

test('an echo request gets a reply', async (t) => {
  const { sent, send } = open(t)
  send({ id: 'echo', method: 'echo', params: [1] })
  await setImmediate()
  t.deepEqual(sent, [{ id: 'echo', result: [1], error: null }])
})

test('a result is delivered before the update that follows it', async (t) => {
  const { client, received, send } = open(t)
  const pending = client.call('monitor', [], (result) => received.push(result))
  send({ id: 0, result: 'rows', error: null }, { id: null, method: 'update', params: [] })
  await pending
  t.deepEqual(received, ['rows', 'update'])
})

test('errors of a call, an operation and the commit include the error text of the server', async (t) => {
  const { client, send } = open(t)
  const responses = Object.entries({
    'unknown method': { result: null, error: 'unknown method' },
    'not owner': { result: [{ error: 'not owner' }, null], error: null },
    'constraint violation: twice': {
      result: [{}, {}, { error: 'constraint violation', details: 'twice' }],
    },
  })
  for (const [id, [message, response]] of responses.entries()) {
    const pending = client.transact('db', [{ op: 'assert' }, { op: 'insert' }])
    send({ id, ...response })
    await t.throwsAsync(pending, { code: 'REFUSED', message })
  }
})

test('a lost connection rejects the pending transaction and all later calls', async (t) => {
  const { client, socket } = open(t)
  const pending = client.transact('db', [])
  socket.destroy()
  await t.throwsAsync(pending, { code: 'CONNECTION' })
  await t.throwsAsync(client.transact('db', []), { code: 'CONNECTION' })
})

test('an idle server is probed, and disconnected if it does not respond', async (t) => {
  const { client, sent } = open(t, 10)
  t.regex((await client.ended).message, /no response/)
  t.deepEqual(sent, [{ id: 0, method: 'echo', params: [] }])
})
