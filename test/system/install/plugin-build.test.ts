/** `npm run plugin` is reproducible, and includes the notices of what it bundles. */
import { createHash } from 'node:crypto'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { buildPlugin } from '../../../packaging/build.ts'
import { nativeTarget } from '../../../packaging/target.ts'
import { builtPlugin, testPluginFolder } from '../../lab/docker/built-plugin.ts'
import { assertNotices } from '../../lab/install/notices.ts'

test('every file of the plugin has its notice, version and source', (t) => {
  assertNotices(t, join(builtPlugin(), 'rootfs'))
})

test('a second build of the plugin has the same bytes, and fewer than 175 MB', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-plugin-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  const first = readFileSync(join(testPluginFolder, `plugin-${nativeTarget().name}.tar`))
  const second = buildPlugin(nativeTarget(), folder)
  t.is(second.digest, createHash('sha256').update(first).digest('hex'))
  t.true(second.archiveSize < 175e6, `${second.archiveSize} bytes`)
})
