/**
 * Redaction of secrets. The API accepts secrets but never reveals them, not even through filters or entity
 * tags. A secret is returned as `(hidden)`, and writing that placeholder back keeps the stored value.
 */
import type { Kind, ObjectOf } from '../topology/model.ts'
import { ApiError } from './error.ts'

/** The placeholder for a secret. */
export const hidden = '(hidden)'

/** The secret field of each kind that has one. */
const secrets: Partial<Record<Kind, string>> = { bgpPeer: 'password' }

/** Returns whether a field holds a secret. */
export function isSecret(kind: Kind, field: string): boolean {
  return secrets[kind] === field
}

/** Returns the object with its secret redacted. */
export function redact<K extends Kind>(kind: K, value: ObjectOf<K>): ObjectOf<K> {
  const field = secrets[kind]
  if (field === undefined || !Object.hasOwn(value, field)) return value
  return { ...value, [field]: hidden }
}

/** Redacts a list. A kind without secrets is returned without copying. */
export function redactAll(kind: Kind, list: readonly ObjectOf<Kind>[]): typeof list {
  return secrets[kind] === undefined ? list : list.map((value) => redact(kind, value))
}

/** Replaces the placeholder in a written value with the stored secret. @throws ApiError if there is none */
export function withStoredSecret(kind: Kind, value: unknown, current: object | undefined): unknown {
  const field = secrets[kind]
  if (field === undefined || typeof value !== 'object' || value === null) return value
  if (Object.getOwnPropertyDescriptor(value, field)?.value !== hidden) return value
  const secret: unknown = Object.getOwnPropertyDescriptor(current ?? {}, field)?.value
  if (secret !== undefined) return { ...value, [field]: secret }
  throw new ApiError(
    'INVALID_REQUEST',
    `${kind}: ${field}: there is no stored value for ${hidden} to keep; specify the value`,
  )
}
