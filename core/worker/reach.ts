/**
 * The part of the topology that the forwarding worker needs: the devices that packets of this host can cross. The
 * containers of other networks then cost the worker neither memory nor time.
 *
 * The part grows from the objects of this host along references, in both directions. It does not grow from a shared
 * object, such as a host or a chain, to its other users.
 *
 * The worker gets a device that depends on an unreadable object in the state down (topology/unreadable.ts), and a
 * pool member on a dead host as inactive.
 */
import type { DeadHosts } from '../../topology/liveness.ts'
import type { Kind } from '../../topology/model.ts'
import { conditionOfMember } from '../../topology/pool-member.ts'
import { type Reference, referenceMark, referencesOf } from '../../topology/references.ts'
import type { Change, Entry, Reader } from '../../topology/store/store.ts'
import { ClosedDevices } from '../../topology/unreadable.ts'

/** The kinds of which every host needs all objects. Any host may have to act for a switch, a peer or a monitor. */
const commonKinds: readonly Kind[] = [
  'host',
  'hostAlive',
  'tunnelZone',
  'zoneMember',
  'natShare',
  'traceRequest',
  'mirror',
  'bgpPeer',
  'healthMonitor',
  'vtepPort',
]

const kindsForwarded: ReadonlySet<Kind> = new Set([
  ...commonKinds,
  'bridge',
  'router',
  'port',
  'route',
  'binding',
  'chain',
  'rule',
  'addressGroup',
  'groupedAddress',
  'portGroup',
  'dhcpSubnet',
  'dhcpHost',
  'qosPolicy',
  'loadBalancer',
  'balancerPool',
  'poolMember',
  'vip',
  'learnedRoute',
  'portActive',
  'learnedMac',
  'learnedNeighbor',
  'network',
  'endpoint',
  'dockerName',
  'uplink',
])

/** The objects that the worker has. Each method returns the changes that the worker must get. */
export class Reach {
  readonly #reader: Reader
  readonly #host: string
  #known = new Map<Kind, Set<string>>()
  #closed: ClosedDevices
  readonly #isDead: DeadHosts['isDead']
  /** The ids of the pool members on dead hosts. */
  #lost: ReadonlySet<string> = new Set()
  /** Whether the worker may have objects that it does not need any more. */
  mayShrink = false

  constructor(reader: Reader, host: string, isDead: DeadHosts['isDead'] = () => false) {
    this.#isDead = isDead
    this.#reader = reader
    this.#host = host
    this.#closed = new ClosedDevices(reader)
  }

  /** Starts again, for a new worker. */
  restart(): readonly Change[] {
    this.#known = new Map()
    this.#closed = new ClosedDevices(this.#reader)
    this.#lost = this.#findLost()
    this.mayShrink = false
    const added: Change[] = []
    for (const kind of kindsForwarded)
      for (const value of this.#reader.list(kind)) {
        const entry = entryOf(kind, value)
        if (this.#isRoot(entry)) this.#grow(entry, added)
      }
    for (const kind of ['binding', 'endpoint'] as const)
      for (const value of this.#reader.list(kind)) {
        const entry = entryOf(kind, value)
        if (this.#mattersAlone(entry)) this.#add(entry, added)
      }
    return this.#close(added)
  }

  /** Follows a commit, which the reader already has, and the death or the return of a host. */
  follow(changes: readonly Change[]): readonly Change[] {
    const forwarded = changes.filter(({ kind }) => kindsForwarded.has(kind))
    forwarded.push(...this.#switched(forwarded))
    const result = forwarded.filter((change) => this.#has(change))
    for (const { kind, id, value } of result) {
      if (value !== undefined) continue
      this.#known.get(kind)?.delete(id)
      this.mayShrink = true
    }
    for (const { kind, value } of forwarded) {
      if (value === undefined) continue
      const entry = entryOf(kind, value)
      const isKnown = this.#has(entry) && kind !== 'binding' && kind !== 'endpoint'
      if (isKnown || this.#isRoot(entry) || this.#isAttached(entry)) this.#grow(entry, result)
      else if (this.#mattersAlone(entry)) this.#add(entry, result)
    }
    return this.#close(result)
  }

  /** Adds a port with all that it can reach, for a trace. */
  include(port: string): readonly Change[] {
    const value = this.#reader.get('port', port)
    const added: Change[] = []
    if (value !== undefined) this.#grow(entryOf('port', value), added)
    this.mayShrink ||= added.length > 0
    return this.#close(added)
  }

  /** Removes the objects that have become unreachable. */
  shrink(): readonly Change[] {
    const before = this.#known
    const changes = this.restart().filter(({ kind, id }) => before.get(kind)?.has(id) !== true)
    for (const [kind, ids] of before)
      for (const id of ids)
        if (!this.#has({ kind, id }))
          // TypeScript cannot relate the value's type to the kind.
          changes.push({ kind, id, value: undefined, before: this.#reader.get(kind, id) } as Change)
    return changes
  }

  /** Returns a change for each further device that has been closed or opened, and each member lost or regained. */
  #switched(changes: readonly Change[]): readonly Change[] {
    const before = this.#closed
    const closed = new ClosedDevices(this.#reader)
    this.#closed = closed
    const wasLost = this.#lost
    this.#lost = this.#findLost()
    const members = [...wasLost, ...this.#lost]
      .filter((id) => wasLost.has(id) !== this.#lost.has(id))
      .map((id) => ({ kind: 'poolMember', id }) as const)
    const devices = [...before.all, ...closed.all].filter(
      ({ kind, id }) => before.has(kind, id) !== closed.has(kind, id),
    )
    return [...devices, ...members]
      .filter(({ kind, id }) => !changes.some((change) => change.kind === kind && change.id === id))
      .flatMap(({ kind, id }) => {
        const value = this.#reader.get(kind, id)
        return value === undefined ? [] : ({ kind, id, value, before: value } as Change)
      })
  }

  #findLost(): ReadonlySet<string> {
    const reader = this.#reader
    const hasDead = reader.list('host').some(({ id }) => this.#isDead(id))
    return new Set(
      (hasDead ? reader.list('poolMember') : [])
        .filter((member) => conditionOfMember(reader, member, this.#isDead) === 'host-down')
        .map(({ id }) => id),
    )
  }

  #close(changes: readonly Change[]): readonly Change[] {
    return changes.map((change): Change => {
      if (change.kind === 'poolMember' && change.value && this.#lost.has(change.id))
        return { ...change, value: { ...change.value, status: 'inactive' } }
      const value = change.value && this.#closed.apply(change.kind, change.value)
      return value === change.value ? change : ({ ...change, value } as Change)
    })
  }

  #has({ kind, id }: Pick<Reference, 'kind' | 'id'>): boolean {
    return this.#known.get(kind)?.has(id) === true
  }

  #add({ kind, id, value }: Entry, added: Change[]): boolean {
    if (this.#has({ kind, id })) return false
    this.#known.set(kind, (this.#known.get(kind) ?? new Set()).add(id))
    added.push({ kind, id, value, before: undefined } as Change)
    return true
  }

  /** Adds an object and its neighbors. The users of an object that is known have been added as they came. */
  #grow(first: Entry, added: Change[]): void {
    const isNew = this.#add(first, added)
    const waiting = [first]
    for (let entry = waiting.pop(); entry !== undefined; entry = waiting.pop()) {
      for (const { kind, id } of referencesOf(entry)) {
        const value = kindsForwarded.has(kind) ? this.#reader.get(kind, id) : undefined
        const target = value && entryOf(kind, value)
        if (target !== undefined && this.#add(target, added)) waiting.push(target)
      }
      if (entry === first && !isNew && entry.kind !== 'portGroup') continue
      for (const user of this.#usersOf(entry)) if (this.#add(user, added)) waiting.push(user)
    }
  }

  *#usersOf(target: Entry): Iterable<Entry> {
    if (target.kind === 'host') return
    for (const user of this.#reader.holders(referenceMark(target.kind, target.id)))
      if (kindsForwarded.has(user.kind) && this.#belongsTo(user, target)) yield user
  }

  #isAttached(entry: Entry): boolean {
    return referencesOf(entry).some(
      (reference) => this.#has(reference) && this.#belongsTo(entry, reference),
    )
  }

  /** Returns whether a host that needs an object also needs one that refers to it. */
  #belongsTo(user: Entry, { kind, id }: Pick<Reference, 'kind' | 'id'>): boolean {
    switch (kind) {
      case 'host':
      case 'tunnelZone':
      case 'qosPolicy':
        return false
      case 'chain':
        return user.kind === 'rule' && user.value.chain === id
      case 'addressGroup':
        return user.kind === 'groupedAddress'
      // The hosts of a stateful group's ports share their connections.
      case 'portGroup':
        return user.kind === 'port' && this.#reader.get(kind, id)?.stateful === true
      default:
        return true
    }
  }

  #isRoot({ kind, value }: Entry): boolean {
    if ('host' in value && value.host === this.#host) return true
    // The first host announces the addresses of such a port, wherever its network is in use.
    if (kind === 'port') return value.kind === 'router' && value.gratuitousArp === true
    return commonKinds.includes(kind)
  }

  /**
   * Returns whether the worker needs an object without its devices. No container may send from the address of a
   * security group's member, and a port that moves to this host fetches its connections from its last one.
   */
  #mattersAlone({ kind, id, value }: Entry): boolean {
    if (kind === 'endpoint')
      return value.securityGroups !== undefined || value.groupsLabel !== undefined
    const stays = (owner: Kind) => this.#reader.get(owner, id) !== undefined
    return kind === 'binding' && !stays('endpoint') && !stays('uplink')
  }
}

/** TypeScript cannot relate the value's type to the kind. */
function entryOf(kind: Kind, value: { readonly id: string }): Entry {
  return { kind, id: value.id, value } as Entry
}
