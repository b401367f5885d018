/** The check that a package accounts for each of its files. */
import { existsSync, lstatSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { readComponents } from '../../../packaging/components.ts'
import { nativeTarget } from '../../../packaging/target.ts'
import { filesBelow } from '../../../packaging/tree.ts'

/** The project's own files outside its bundle, and the notices themselves. */
const own = [
  /^(opt|usr\/lib)\/midonet\/(LICENSE|package\.json|host-command)$/,
  /^etc\/(passwd|nsswitch\.conf)$/,
  /^usr\/share\/(doc\/midonet|common-licenses)\//,
  /\/(_|00-)?(midonet|mm-ctl)[^/]*$/,
]

export function assertNotices(t: ExecutionContext, root: string): void {
  const components = readComponents(root, nativeTarget())
  const read = (path: string) => readFileSync(join(root, path), 'utf8')
  const files = filesBelow(root).filter((path) => lstatSync(join(root, path)).isFile())
  const claims = components.flatMap(({ files }) => files)
  const isClaimed = (path: string) =>
    claims.some((claim) => (claim.endsWith('/') ? path.startsWith(claim) : path === claim))
  t.deepEqual(
    files.filter((path) => !isClaimed(path) && !own.some((pattern) => pattern.test(path))),
    [],
  )
  t.deepEqual(
    claims.filter((claim) => !existsSync(join(root, claim))),
    [],
  )
  for (const { name, version, source, notice } of components) {
    t.regex(version, /^\d/, name)
    t.regex(source, /^pkg:\S+@v?\d/)
    t.regex(read(notice), /copyright|license/i, name)
    if (notice.endsWith('LICENSES.txt'))
      t.regex(read(notice), new RegExp(`^${name} ${version} .*\nSource: `, 'm'))
  }
  // The two bundlers say independently what they have put into the agent and the console.
  const bundled = files.flatMap((path) => {
    if (path.endsWith('/licenses.md')) return read(path).match(/(?<=^## )\S+(?= - \d)/gm) ?? []
    return path.endsWith('.js.map')
      ? (read(path).match(/(?<="node_modules\/)(@[^/]+\/)?[^/]+/g) ?? [])
      : []
  })
  t.true(bundled.includes('preact') && bundled.includes('express'))
  t.deepEqual(
    bundled.filter((name) => !components.some((component) => component.name === name)),
    [],
  )
}
