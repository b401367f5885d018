/**
 * CLI collections, which map the object types and attributes of `midonet cli` to the topology. Most
 * collections correspond to a kind of topology object. Some correspond to a list inside an object.
 */
import { randomUUID } from 'node:crypto'
import type { Change, Client, Dependents, Item } from '../client.ts'
import { type Attribute, type Field, isObject, textOf, type Value } from './field.ts'

/** The attribute values of a command, by attribute name. */
export type Values = ReadonlyMap<string, Value>

/** An object type of the CLI and its operations. A missing operation is not supported. */
export interface Collection {
  readonly name: string
  /** The alias prefix: `router` yields `router0` and `router1`. Without it, attributes identify an object. */
  readonly alias: string | undefined
  /** The name of the parent collection, or undefined at the top level. */
  readonly parent: string | undefined
  /** The topology kind, if the items are separate topology objects. */
  readonly kind?: string
  readonly attributes: readonly Attribute[]
  /** True for a view of objects that belong to another parent and get their aliases there. */
  readonly isView?: boolean
  /** True if a list line has only the attributes, as in Midokura's midonet-cli. */
  readonly isBare?: boolean
  list(client: Client, parent: Item | undefined): Promise<readonly Item[]>
  /** Finds one object by id without listing the collection. */
  find?(client: Client, id: string): Promise<Item | undefined>
  /** Returns the id of the object's parent. */
  parentOf?(item: Item): string | undefined
  /** Returns an attribute as text, with references as ids. An undefined attribute is not printed. */
  read(item: Item, name: string): string | undefined
  /** Returns a typed value as `read` would return it, such as `6` for `proto tcp`. */
  normalize?(name: string, value: Value): string | undefined
  create?(client: Client, parent: Item | undefined, values: Values): Promise<Item>
  set?(client: Client, item: Item, values: Values): Promise<void>
  remove?(client: Client, item: Item, parent: Item | undefined): Promise<void> | Promise<Dependents>
}

/** The definition of a collection that corresponds to a topology kind. */
export interface StoredSettings {
  readonly name: string
  readonly alias: string | undefined
  readonly kind: string
  readonly parent?: { readonly collection: string; readonly field: string }
  /** Constant fields, which are set on new objects and distinguish them from others of the same kind. */
  readonly fixed?: Readonly<Record<string, string>>
  readonly defaults?: (parent: Item | undefined) => Readonly<Record<string, unknown>>
  readonly fields: readonly Field[]
  /** Computes the fields that depend on several attributes. */
  readonly combine?: (item: Item | undefined, values: Values) => Readonly<Record<string, unknown>>
  /** Returns the changes to other objects that must be in the same transaction. */
  readonly relatedChanges?: (
    client: Client,
    item: Item | undefined,
    object: Readonly<Record<string, unknown>>,
  ) => Promise<readonly Change[]>
  /** Separates the attributes that are stored in other objects. */
  readonly split?: (
    client: Client,
    kind: string,
    id: string,
    object: Readonly<Record<string, unknown>>,
  ) => Promise<Split>
}

/** A change divided into the object's own fields and the changes to other objects. */
export interface Split {
  readonly own: Readonly<Record<string, unknown>>
  readonly others: readonly Change[]
}

/** Creates a collection that corresponds to a topology kind. */
export function stored(
  settings: StoredSettings,
): Collection & Required<Pick<Collection, 'create' | 'set' | 'remove'>> {
  const { name, alias, kind, parent, fixed = {}, fields } = settings
  const byName = new Map(fields.map((field) => [field.name, field]))
  const patchOf = (item: Item | undefined, values: Values) => {
    let patch: Record<string, unknown> = {}
    for (const [attribute, value] of values)
      patch = merge(patch, byName.get(attribute)?.write?.(value, item) ?? {})
    return merge(patch, settings.combine?.(item, values) ?? {})
  }
  const split = async (client: Client, id: string, object: Readonly<Record<string, unknown>>) =>
    (await settings.split?.(client, kind, id, object)) ?? { own: object, others: [] }
  return {
    name,
    alias,
    kind,
    parent: parent?.collection,
    attributes: fields,
    list: (client, parentItem) =>
      client.list(kind, {
        ...fixed,
        ...(parent && parentItem && { [parent.field]: parentItem.id }),
      }),
    find: (client, id) => client.find(kind, id),
    parentOf: (item) => (parent === undefined ? undefined : textOf(item[parent.field])),
    read: (item, attribute) => byName.get(attribute)?.read(item),
    normalize(attribute, value) {
      const field = byName.get(attribute)
      return field?.write && field.read({ id: '', ...withoutNull(field.write(value, undefined)) })
    },
    async create(client, parentItem, values) {
      const patch = patchOf(undefined, values)
      const object = merge(
        {
          id: randomUUID(),
          ...fixed,
          ...settings.defaults?.(parentItem),
          ...(parent && parentItem && { [parent.field]: parentItem.id }),
        },
        patch,
      )
      const along = (await settings.relatedChanges?.(client, undefined, object)) ?? []
      const { own, others } = await split(client, String(object.id), object)
      const value = withoutNull(own)
      const [created] = await client.transact([
        { op: 'create', kind, value },
        ...along,
        ...others,
        ...prerequisitesOf(values),
      ])
      return created ?? { id: String(object.id) }
    },
    async set(client, item, values) {
      const patch = patchOf(item, values)
      const along = (await settings.relatedChanges?.(client, item, patch)) ?? []
      const { own, others } = await split(client, item.id, patch)
      const { id } = item
      const change = { op: 'patch', kind, id, value: own } as const
      const changes = [...(Object.keys(own).length > 0 ? [change] : []), ...along, ...others]
      await client.transact([...changes, ...prerequisitesOf(values)])
    },
    remove: (client, item) => client.removeCascading(kind, item.id),
  }
}

/** Returns the changes that the values of a command require, without duplicates. */
export function prerequisitesOf(values: Values): readonly Change[] {
  return [...new Set([...values.values()].flatMap(({ prerequisite }) => prerequisite ?? []))]
}

/** Finds the only object with a stored name, without listing its collection. */
export async function findNamed(
  client: Client,
  collection: Collection,
  parent: Item | undefined,
  name: string,
): Promise<Item | undefined> {
  const { kind, isView, attributes } = collection
  if (
    kind === undefined ||
    isView === true ||
    !attributes.some((attribute) => attribute.name === 'name')
  )
    return undefined
  const [found, other] = (await client.list(kind, { name })).filter(
    (item) =>
      item.name === name && (parent === undefined || collection.parentOf?.(item) === parent.id),
  )
  return found === undefined || other !== undefined
    ? undefined
    : collection.find?.(client, found.id)
}

/** Returns a read-only version of a collection, for objects that the agents manage. */
export function readOnly(collection: Collection): Collection {
  const { create: _, set: __, remove: ___, ...rest } = collection
  return {
    ...rest,
    attributes: rest.attributes.map((attribute) => ({ ...attribute, readOnly: true })),
  }
}

/** Merges nested objects and replaces other values. Nulls are preserved, so the result can be a merge patch. */
export function merge(
  a: Readonly<Record<string, unknown>>,
  b: Readonly<Record<string, unknown>>,
): Record<string, unknown> {
  const merged: Record<string, unknown> = { ...a }
  for (const [key, value] of Object.entries(b)) {
    const before = merged[key]
    merged[key] = isObject(before) && isObject(value) ? merge(before, value) : value
  }
  return merged
}

function withoutNull(object: Readonly<Record<string, unknown>>): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(object)
      .filter(([, value]) => value !== null)
      .map(([key, value]) => [key, isObject(value) ? withoutNull(value) : value]),
  )
}
