/** The calls between agents, against a real listener on a loopback address. */
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test from 'ava'
import { newKey, publicKeyOf } from '../../cluster/credentials.ts'
import { callHost } from '../../cluster/protocol.ts'
import { ClusterService, type Handlers } from '../../cluster/service.ts'
import { createAuthority, issue } from '../../cluster/x509.ts'

// The port is fixed, so each process has an address of its own.
const address = `127.${128 + (process.pid >> 16)}.${(process.pid >> 8) & 255}.${process.pid & 255}`

test("a call without the cluster's authority does not use those of the system", async (t) => {
  const authority = await createAuthority()
  const [ca, key] = [authority.certificate, newKey()]
  const subject = { host: 'voter', addresses: [address], publicKey: publicKeyOf(key) }
  const cert = await issue(authority, subject, 3_600_000)
  const handlers: Partial<Handlers> = { succession: async () => ({}) }
  const service = new ClusterService(handlers as Handlers, t.fail)
  await service.serve(address, { ca, cert, key })
  t.teardown(() => service.close())
  t.like(await callHost(address, 'succession', {}, { ca }), { from: { id: 'voter' } })

  const folder = mkdtempSync(join(tmpdir(), 'midonet-protocol-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  writeFileSync(join(folder, 'ca.pem'), ca)
  const script = `const { callHost } = await import('${new URL('../../cluster/protocol.js', import.meta.url)}')
    console.log((await callHost('${address}', 'succession', {}, {})).from?.id ?? 'unverified')`
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ['--input-type=module', '--eval', script],
    { env: { NODE_EXTRA_CA_CERTS: join(folder, 'ca.pem') } },
  )
  t.is(stdout, 'unverified\n')
})
