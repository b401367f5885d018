/** The timeouts of the etcd client, against a server that is slow to start the TLS handshake. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createSecureServer } from 'node:http2'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import test from 'ava'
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
