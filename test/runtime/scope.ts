/** Scopes for the tests of components. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { Scope, type ScopeSettings } from '../../runtime/scope.ts'

/** Returns a root scope that ends with the test. `warnings` receives the lines of its log. */
export function scopeOf(t: ExecutionContext, settings: ScopeSettings = {}) {
  const warnings: string[] = []
  const scope = new Scope({ print: (line) => void warnings.push(line), ...settings })
  t.teardown(() => scope.close())
  return Object.assign(scope, { warnings })
}

/** Returns the codes of the problems that `midonet status` would show. */
export async function codesOf(scope: Scope): Promise<readonly string[]> {
  return (await scope.health.problems()).map(({ code }) => code)
}

/** Returns the texts of the recorded repairs, oldest first. */
export function repairsOf(scope: Scope): readonly string[] {
  return scope.health.repairs.map(({ what }) => what)
}

/** Returns a new directory that is removed at the end of the test. */
export function directoryOf(t: ExecutionContext): string {
  const path = mkdtempSync(join(tmpdir(), 'midonet-test-'))
  t.teardown(() => rmSync(path, { recursive: true, force: true }))
  return path
}
