/** The common store suite on the local engines, and the parsing of store URLs. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { openStore } from '../../topology/store/open.ts'
import { storeCases } from './store-suite.ts'

for (const { title, run } of storeCases) {
  test(`memory: ${title}`, async (t) => {
    const store = await openStore('memory:')
    await run(t, store)
    await store.close()
  })

  test(`leveldb: ${title}`, async (t) => {
    const dir = await mkdtemp(join(tmpdir(), 'midonet-store-'))
    t.teardown(() => rm(dir, { recursive: true }))
    const store = await openStore(`leveldb:${dir}`)
    t.teardown(() => store.close())
    await run(t, store)
  })
}

test('an unsupported store URL is rejected with a remedy', async (t) => {
  await t.throwsAsync(openStore('etcd://user:secret@h1'), {
    code: 'UNSUPPORTED',
    message: /^specify the host and port/,
  })
  await t.throwsAsync(openStore('redis:x'), { code: 'UNSUPPORTED', message: /leveldb:<folder>/ })
  await t.throwsAsync(openStore('leveldb:'), { code: 'UNSUPPORTED', message: /specify the folder/ })
})
