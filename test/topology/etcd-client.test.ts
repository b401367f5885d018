/** The timeouts of the etcd client, against servers with a slow TLS handshake or a slow disk. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer as createPlainServer, createSecureServer } from 'node:http2'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { newKey, publicKeyOf } from '../../cluster/credentials.ts'
import { createAuthority, issue } from '../../cluster/x509.ts'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { directoryOf } from '../runtime/scope.ts'

test('a slow handshake succeeds at a later call, or at once with the long timeouts', async (t) => {
  const authority = await createAuthority()
  const key = newKey()
  const subject = { host: 'h1', addresses: ['127.0.0.1'], publicKey: publicKeyOf(key) }
  const cert = await issue(authority, subject, 3_600_000)
  const caFile = join(directoryOf(t), 'ca.crt')
  writeFileSync(caFile, authority.certificate)
  const etcd = createSecureServer({ key, cert }).on('stream', (stream) =>
    stream.respond({ 'content-type': 'application/grpc', 'grpc-status': 7 }, { endStream: true }),
  )
  const server = createServer({ pauseOnConnect: true }, (socket) => {
    socket.on('error', () => {})
    setTimeout(() => etcd.emit('connection', socket), 1_000)
  }).unref()
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const endpoints = [`127.0.0.1:${(server.address() as AddressInfo).port}`]
  const call = (timeouts?: 'long') => {
    const client = new EtcdClient({ endpoints, caFile, timeouts })
    return client.txn([], []).finally(() => client.close())
  }
  await t.throwsAsync(call(), { message: /cannot connect/ })
  await t.throwsAsync(call('long'), { code: 'PERMISSION_DENIED' })
  const client = new EtcdClient({ endpoints, caFile })
  t.teardown(() => client.close())
  const codes: string[] = []
  while (codes.length < 3) await client.txn([], []).catch(({ code }) => codes.push(code))
  t.deepEqual([codes[0], codes[2]], ['UNREACHABLE', 'PERMISSION_DENIED'])
})

/** Connects to an etcd whose writes take 1.5 s. Like the real one, it may report a timeout before the client does. */
async function connectToSlowDisk(t: ExecutionContext, reportsTimeouts: boolean) {
  const etcd = createPlainServer().on('stream', (stream, headers) => {
    const timeoutMs = Number(/^(\d+)m$/.exec(String(headers['grpc-timeout']))?.[1])
    const isDone = headers[':path'] === '/etcdserverpb.KV/Range' || timeoutMs >= 1_500
    const timedOut = { 'grpc-status': 14, 'grpc-message': 'etcdserver: request timed out' }
    stream.on('error', () => {}).resume()
    stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true })
    stream.on('wantTrailers', () => stream.sendTrailers(isDone ? { 'grpc-status': 0 } : timedOut))
    // These are the five bytes that frame an empty message.
    if (isDone) stream.end(Buffer.alloc(5))
    else if (reportsTimeouts) setTimeout(() => stream.end(), timeoutMs - 100)
  })
  await once(etcd.unref().listen(0, '127.0.0.1'), 'listening')
  const endpoints = [`127.0.0.1:${(etcd.address() as AddressInfo).port}`]
  const client = new EtcdClient({ endpoints })
  t.teardown(() => client.close())
  return client
}

const writes = {
  transaction: (client: EtcdClient) => client.txn([], [{ put: 'key', value: '' }]),
  lease: (client: EtcdClient) => client.grantLease(1n, 10),
}

for (const [name, write] of Object.entries(writes))
  for (const reporter of ['the client', 'etcd'])
    test(`a ${name} gets more time after ${reporter} has timed out, although reads are fast`, async (t) => {
      const client = await connectToSlowDisk(t, reporter === 'etcd')
      await t.throwsAsync(write(client), { code: 'UNREACHABLE' })
      for (let count = 0; count < 3; count++) await client.range({ key: 'key' })
      await t.notThrowsAsync(write(client))
    })
