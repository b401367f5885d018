/**
 * The storage format version and its migrations.
 *
 * A store and an export each record their format. A change that invalidates existing objects needs a
 * migration here, and fixtures of the previous version in test/compat/.
 */
import { StoreError } from '../error.ts'

/** An object as it is stored. Its kind may be one that this version does not have any more. */
export interface Stored {
  readonly kind: string
  readonly value: unknown
}

/** Makes an object of one format one of the next; several, or none, where that takes it. */
export type Migration = (object: Stored) => readonly Stored[]

/** The first makes objects of format 1 such of format 2, and so on. */
export const migrations: readonly Migration[] = []

/** What is written with these migrations. */
export function formatOf(steps: readonly Migration[] = migrations): number {
  return steps.length + 1
}

/** Takes an object of format `from` through all that came after. */
export function migrate(
  object: Stored,
  from: number,
  steps: readonly Migration[] = migrations,
): readonly Stored[] {
  return steps.slice(from - 1).reduce<readonly Stored[]>((all, step) => all.flatMap(step), [object])
}

/** @throws StoreError code `FORMAT` for a topology of a later version than this one */
export function rejectNewer(what: string, found: number, steps?: readonly Migration[]): void {
  const known = formatOf(steps)
  if (found <= known) return
  const message = `${what} has format ${found}, but this version supports up to ${known}; upgrade MidoNet`
  throw new StoreError('FORMAT', message)
}
