/**
 * For the fast loop. Most files of unit tests take longer to load than to run, so those of a folder share a
 * worker; their titles must differ for that. The other runs give each file its own.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { built, project } from '../../packaging/project.ts'

/** They wait for timeouts, which would hold up their folder; so they also come first. */
const waiting = ['topology/etcd-open.test.js', 'driver/server.test.js']

/** Writes files that run all of `files`, and returns them. Paths are relative to the project. */
export function bundle(files: readonly string[]): string[] {
  const groups = new Map<string, string[]>(waiting.map((name) => [name, []]))
  for (const file of files) {
    const name = relative(join(built, 'test'), join(project, file))
    // Hooks would run for the others' tests, too.
    const hasHooks = /\.(before|after)(Each)?[(.]/.test(readFileSync(join(project, file), 'utf8'))
    const group = hasHooks || waiting.includes(name) ? name : `${dirname(name)}.test.js`
    groups.set(group, [...(groups.get(group) ?? []), join(project, file)])
  }
  return [...groups].map(([group, members]) => {
    const path = join(built, 'test/bundles', group)
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, members.map((file) => `import ${JSON.stringify(file)}\n`).join(''))
    return relative(project, path)
  })
}
