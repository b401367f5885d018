/**
 * Translation of a committed transaction into events. Containers and networks appear with their ids, because Docker
 * reveals their names later (recorder.ts).
 */

import { withPort } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import { type Kind, kinds, type ObjectOf, type PortMapping } from '../../topology/model.ts'
import { endpointOfMember } from '../../topology/pool-member.ts'
import { withoutScope } from '../../topology/published.ts'
import type { Change, Entry, Reader } from '../../topology/store/store.ts'
import { contains } from '../../values/lookup.ts'
import type { Occurrence } from './event.ts'
import { attributesOf, changesOf, limits as fieldLimits, type NameOf } from './fields.ts'
import { isReported, withoutGenerated } from './generated.ts'

/** The limits for one transaction. */
export const limits = {
  /** A larger number of changes with the same kind and action is only counted. */
  alike: 20,
} as const

/** The kinds whose events do not use the words of the API. */
const wording: Partial<Record<Kind, Readonly<Record<string, string>>>> = {
  endpoint: { type: 'container', create: 'connect', delete: 'disconnect' },
  hostAlive: { type: 'host', create: 'up', update: 'up', delete: 'down' },
  groupedAddress: { type: 'addressGroup', create: 'update' },
}

/** The types of the events about topology objects. */
export const objectTypes: readonly string[] = [...new Set(kinds.filter(isReported).map(typeOf))]

interface Scene {
  readonly reader: Reader
  readonly nameOf: NameOf
}

/** Returns the events of a transaction. `reader` already has its changes. */
export function describeChanges(reader: Reader, all: readonly Change[]): readonly Occurrence[] {
  const changes = withoutRenumbering(withoutGenerated(reader, all))
  if (changes.length === 0) return []
  const scene = { reader, nameOf: namer(reader, all) }
  const groups = groupBy(changes, (change) => `${change.kind} ${actionOf(change)}`)
  return [...groups.values()].flatMap((group) =>
    group.length > limits.alike
      ? summarize(scene, group)
      : group.flatMap((change) => describe(scene, change)),
  )
}

/** Omits the rules that have only moved to make room for a new rule. */
function withoutRenumbering(changes: readonly Change[]): readonly Change[] {
  const extended = new Set(
    changes.flatMap((change) =>
      change.kind === 'rule' && !change.before ? (change.value?.chain ?? []) : [],
    ),
  )
  return changes.filter(({ kind, before, value }) => {
    if (kind !== 'rule' || before === undefined || !contains(extended, value?.chain)) return true
    return JSON.stringify({ ...before, position: 0 }) !== JSON.stringify({ ...value, position: 0 })
  })
}

/** Returns a function that finds the names of objects, including those that the transaction has deleted. */
function namer(reader: Reader, changes: readonly Change[]): NameOf {
  let deleted: ReadonlyMap<string, ObjectOf<Kind> | undefined> | undefined
  const findDeleted = (key: string) => {
    deleted ??= new Map(changes.map(({ kind, id, before }) => [`${kind} ${id}`, before]))
    return deleted.get(key)
  }
  return (kind, id) => {
    const value = reader.get(kind, id) ?? findDeleted(`${kind} ${id}`)
    return (value !== undefined && 'name' in value && value.name) || id
  }
}

function actionOf({ before, value }: Change): 'create' | 'update' | 'delete' {
  if (before === undefined) return 'create'
  return value === undefined ? 'delete' : 'update'
}

/** Returns the type and action of a change in the words of Docker and of the manual. */
function headOf(change: Change): Pick<Occurrence, 'type' | 'action'> {
  const action = actionOf(change)
  return { type: typeOf(change.kind), action: wording[change.kind]?.[action] ?? action }
}

function typeOf(kind: Kind): string {
  return wording[kind]?.type ?? kind
}

/** Counts alike changes. Rules are counted for each chain, unless there are many chains. */
function summarize({ nameOf }: Scene, changes: readonly Change[]): readonly Occurrence[] {
  const chains = groupBy(changes, ({ kind, before, value }) =>
    kind === 'rule' ? ((value ?? before)?.chain ?? '') : '',
  )
  const groups = chains.size > limits.alike ? [['', changes] as const] : [...chains]
  return groups.flatMap(([chain, { 0: first, length }]) => {
    if (first === undefined) return []
    const name = chain && nameOf('chain', chain)
    return { ...headOf(first), name, attributes: { count: String(length) } }
  })
}

function describe(scene: Scene, change: Change): readonly Occurrence[] {
  const { nameOf } = scene
  const head = { ...headOf(change), name: subjectOf(change, nameOf), id: change.id }
  if (change.kind === 'hostAlive') return [head]
  if (change.kind === 'groupedAddress') {
    const { group: id, address = '', isMember } = change.value ?? {}
    const from = isMember ? '…' : `… ${address}`
    const to = isMember ? `… ${address}` : '…'
    return [{ ...head, id, changes: [{ field: 'addresses', from, to }] }]
  }
  const before = entryOf(change, change.before)
  const now = entryOf(change, change.value)
  const entry = now ?? before
  if (entry === undefined) return []
  const ports = change.kind === 'endpoint' ? describePorts(head, change) : []
  const context = contextOf(scene, entry)
  if (before === undefined || now === undefined)
    return [...ports, { ...head, attributes: { ...attributesOf(entry, nameOf), ...context } }]
  const changes = changesOf(before, now, nameOf)
  if (changes.length === 0) return ports
  const health = now.kind === 'poolMember' && changes.length === 1 ? changes[0] : undefined
  if (health?.field !== 'status') return [...ports, { ...head, changes, attributes: context }]
  return [
    { ...head, action: health.to === 'inactive' ? 'unhealthy' : 'healthy', attributes: context },
  ]
}

function entryOf<K extends Kind>(
  { kind, id }: Change<K>,
  value: ObjectOf<K> | undefined,
): Entry<K> | undefined {
  return value === undefined ? undefined : { kind, id, value }
}

/** Returns the name of an object. A kind without names is known by its parent or its address. */
function subjectOf({ kind, id, before, value }: Change, nameOf: NameOf): string {
  if (kind === 'hostAlive') return nameOf('host', id)
  if (kind === 'rule') return nameOf('chain', (value ?? before)?.chain ?? '')
  if (kind === 'groupedAddress') return nameOf('addressGroup', value?.group ?? '')
  const object = value ?? before
  if (object !== undefined && 'name' in object && object.name) return object.name
  if (kind === 'poolMember' || kind === 'vip') {
    const { address, port } = value ?? before ?? {}
    return withPort(String(address), String(port))
  }
  return kind === 'route' ? ((value ?? before)?.dst ?? id) : id
}

/** Returns the attributes that identify an object in all its events. */
function contextOf({ reader, nameOf }: Scene, { kind, id, value }: Entry): Record<string, string> {
  if (kind === 'rule') return { id }
  if (kind === 'endpoint') return { network: value.network }
  if (kind !== 'poolMember') return {}
  const container = endpointOfMember(reader, value)
  return { pool: nameOf('balancerPool', value.pool), ...(container && { container: container.id }) }
}

/** Returns the events for the ports that a container has begun or ceased to publish. */
function describePorts(head: Occurrence, { before, value }: Change<'endpoint'>): Occurrence[] {
  const textOf = ({ hostAddress, hostPort, port, protocol }: PortMapping) =>
    `${hostAddress.includes(':') ? `[${hostAddress}]` : withoutScope(hostAddress)}:${hostPort}->${port}/${protocol}`
  const old = new Set(before?.publications.map(textOf))
  const current = new Set(value?.publications.map(textOf))
  const sides = [
    ['unpublish', old, current],
    ['publish', current, old],
  ] as const
  return sides.flatMap(([action, own, other]) => {
    const list = [...own].filter((item) => !other.has(item))
    if (list.length === 0) return []
    const more = list.length - fieldLimits.listEntries
    const ports = list.slice(0, fieldLimits.listEntries).join(' ')
    return {
      ...head,
      action,
      attributes: { ports: more > 0 ? `${ports} and ${more} more` : ports },
    }
  })
}
