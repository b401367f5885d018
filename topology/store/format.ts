/**
 * The storage format version and its migrations.
 *
 * A store and an export each record their format. A change that invalidates existing objects needs a
 * migration here, and fixtures of the previous version in test/compat/.
 */
import { StoreError } from '../error.ts'

/** A stored object. Its kind may no longer exist in this version. */
export interface Stored {
  readonly kind: string
  readonly value: unknown
}

/** Converts an object to any number of objects of the next format. */
export type Migration = (object: Stored) => readonly Stored[]

/** The migrations in order. The first converts format 1 to format 2. */
export const migrations: readonly Migration[] = []

/** Returns the format that results from a list of migrations. */
export function formatOf(steps: readonly Migration[] = migrations): number {
  return steps.length + 1
}

/** Converts an object from format `from` to the current format. */
export function migrate(
  object: Stored,
  from: number,
  steps: readonly Migration[] = migrations,
): readonly Stored[] {
  return steps.slice(from - 1).reduce<readonly Stored[]>((all, step) => all.flatMap(step), [object])
}

/** @throws StoreError code `FORMAT` if `found` is newer than this version supports */
export function rejectNewer(what: string, found: number, steps?: readonly Migration[]): void {
  const known = formatOf(steps)
  if (found <= known) return
  const message = `${what} has format ${found}, but this version supports up to ${known}; upgrade MidoNet`
  throw new StoreError('FORMAT', message)
}
