/** The fields of a topology object as short texts, with names instead of ids, and the differences between versions. */
import { isDeepStrictEqual } from 'node:util'
import { hidden, isSecret } from '../../api/secret.ts'
import type { Kind } from '../../topology/model.ts'
import { referencesOf } from '../../topology/references.ts'
import type { Entry } from '../../topology/store/store.ts'
import type { FieldChange } from './event.ts'

/** The size limits of an event. */
export const limits = { fields: 24, listEntries: 8, valueLength: 160 } as const

/** Returns the name of an object. */
export type NameOf = (kind: Kind, id: string) => string

/** The fields that an event has elsewhere, that the agents maintain, or that only order objects. */
const omitted: Partial<Record<Kind, readonly string[]>> = {
  endpoint: ['interface', 'sandbox', 'publications', 'groupsLabel', 'cni'],
  network: [
    ...['ownsBridge', 'ownsRouter', 'ownsProvider', 'routerPort', 'gatewayMode', 'cni'],
    ...['bridge', 'router', 'provider', 'mtu'].map((field) => `org.midonet.${field}`),
  ],
  binding: ['tunnelKey'],
  poolMember: ['endpoint', 'unready'],
  policyList: ['defaultOf'],
  rule: ['chain'],
}

/** Returns the fields of a created or deleted object, without those that have their usual value. */
export function attributesOf(entry: Entry, nameOf: NameOf): Record<string, string> {
  const names = referencedNames(entry, nameOf)
  const fields = [...flatten(entry)].filter(
    ([field, value]) =>
      field !== 'name' &&
      field !== 'position' &&
      value !== (field === 'adminUp') &&
      !(Array.isArray(value) && value.length === 0),
  )
  return Object.fromEntries(
    fields
      .slice(0, limits.fields)
      .map(([field, value]) => [
        field,
        isSecret(entry.kind, field) ? hidden : textOf(value, names),
      ]),
  )
}

/** Returns the fields that differ. Of a long list, it returns the removed and the added entries. */
export function changesOf(before: Entry, now: Entry, nameOf: NameOf): readonly FieldChange[] {
  const old = flatten(before)
  const current = flatten(now)
  const names = new Map([...referencedNames(before, nameOf), ...referencedNames(now, nameOf)])
  const changes = [...new Set([...old.keys(), ...current.keys()])]
    .filter((field) => !isDeepStrictEqual(old.get(field), current.get(field)))
    .map((field) => {
      const [from, to] = withoutCommon(old.get(field), current.get(field)).map((value) => {
        if (value === undefined) return undefined
        return isSecret(now.kind, field) ? hidden : textOf(value, names)
      })
      return { field, from, to }
    })
  return changes.slice(0, limits.fields)
}

function withoutCommon(from: unknown, to: unknown): readonly unknown[] {
  if (!Array.isArray(from) || !Array.isArray(to)) return [from, to]
  if (Math.max(from.length, to.length) <= limits.listEntries) return [from, to]
  const only = (own: readonly unknown[], other: readonly unknown[]) => {
    const key = (item: unknown) => (typeof item === 'object' ? JSON.stringify(item) : item)
    const keys = new Set(other.map(key))
    return ['…', ...own.filter((item) => !keys.has(key(item)))]
  }
  return [only(from, to), only(to, from)]
}

function referencedNames(entry: Entry, nameOf: NameOf): ReadonlyMap<string, string> {
  const names = new Map(referencesOf(entry).map(({ kind, id }) => [id, nameOf(kind, id)]))
  // A network may outlive its host, so that field is not a reference.
  const host = entry.kind === 'network' ? entry.value.host : undefined
  return host === undefined ? names : names.set(host, nameOf('host', host))
}

/** Returns the fields by name. The parts of a condition, an action and a network's options count as fields. */
function flatten({ kind, value }: Entry): ReadonlyMap<string, unknown> {
  const fields = new Map<string, unknown>()
  // The agent of each host rewrites its interfaces whenever they change.
  if (kind === 'host') return fields.set('name', value.name)
  for (const [field, content] of Object.entries(value)) {
    if (field === 'id' || content === undefined) continue
    if (!['condition', 'action', 'options'].includes(field) || typeof content !== 'object')
      fields.set(field, content)
    else
      for (const [part, inner] of Object.entries(content))
        if (inner !== undefined) fields.set(part === 'kind' ? field : part, inner)
  }
  for (const field of omitted[kind] ?? []) fields.delete(field)
  // A private bridge or router has the id of its network.
  for (const device of kind === 'network' ? ['bridge', 'router'] : [])
    if (fields.get(device) === value.id) fields.delete(device)
  return fields
}

function textOf(value: unknown, names: ReadonlyMap<string, string>): string {
  const text = format(value, names)
  return text.length > limits.valueLength ? `${text.slice(0, limits.valueLength)}…` : text
}

function format(value: unknown, names: ReadonlyMap<string, string>): string {
  if (typeof value !== 'object' || value === null) return names.get(String(value)) ?? String(value)
  if (Array.isArray(value)) {
    const shown = value.slice(0, limits.listEntries).map((item) => format(item, names))
    const more = value.length - shown.length
    return [...shown, ...(more > 0 ? [`and ${more} more`] : [])].join(' ') || 'none'
  }
  if ('is' in value) return `${'not' in value && value.not ? '!' : ''}${format(value.is, names)}`
  if ('subnet' in value) return String(value.subnet)
  if ('first' in value && 'last' in value) {
    const range = value.first === value.last ? `${value.first}` : `${value.first}-${value.last}`
    if ('more' in value && Array.isArray(value.more)) return format([range, ...value.more], names)
    return 'ports' in value ? `${range}:${format(value.ports, names)}` : range
  }
  const parts = Object.entries(value).map(
    ([field, content]) => `${field}=${format(content, names)}`,
  )
  return `{${parts.join(' ')}}`
}
