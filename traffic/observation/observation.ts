/** The observation of one network: the list entries that its services have needed, with replicas merged. */
import { isDeepStrictEqual } from 'node:util'
import { addressOf, hostCidr } from '../../topology/cidr.ts'
import {
  asUnchecked,
  type Direction,
  directions,
  formatEntry,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import {
  dnsProxyAddress,
  dnsProxyAddress6,
  limits as listLimits,
} from '../../topology/policy/list.ts'
import { checksAll, currentMeaning } from '../../topology/policy/name-check.ts'
import { isPublic as isPublicRange } from '../../topology/policy/ranges.ts'
import { fieldsOf } from '../../values/fields.ts'
import { asChecked, isListable, isListableName, isSearchName } from '../entries.ts'
import { Remarked } from './remarked.ts'
import { type ServiceSettings, settingsSchema } from './settings.ts'

/** The limits of an observation. */
export const limits = {
  services: 256,
  /** The number of entries in each direction of a service, and the number of its names. */
  perService: listLimits.entries,
  perNetwork: 8_192,
  /** More client addresses than this on one port become `internet` or `any`. */
  clients: 8,
} as const

const losses = ['overload', 'no-sensor', 'agent-killed', 'unnamed', 'network-full'] as const
const marks = ['full', 'unlisted-name', 'shared-address', 'several-projects'] as const

/** A reason for which connections may be missing. */
export type Loss = (typeof losses)[number]
/** A fact about a service that its entries do not show. */
export type Mark = (typeof marks)[number]

/**
 * The record of one service. The entries are in canonical text, but an egress entry states what was seen, on every
 * port alike: it has `/tls` if a check of the server name would pass, and never `/tcp`. See `egressOf`.
 */
export interface ServiceRecord extends Readonly<Record<Direction, Set<string>>> {
  readonly name: string
  /** Empty for a container without a project. */
  readonly project: string
  settings: ServiceSettings | undefined
  /** The DNS names that it has looked up. */
  readonly lookups: Set<string>
  readonly marks: Set<Mark>
  readonly remarked: Remarked
}

/** The names that Docker allows for containers, aliases and networks. */
const namePattern = /^\w[\w.-]{0,254}$/

/** The observation of the networks that have had one name. Times are Unix times in milliseconds. */
export class Observation {
  readonly network: string
  firstMs: number
  lastMs: number
  /** The time for which at least one container has been observed. */
  observedMs = 0
  /** Whether containers are being observed. If that is set in a file, its agent did not stop in order. */
  isRunning = false
  /** The key of the network in the Compose file. */
  networkKey: string
  /** The project to which the network belongs. */
  project: string | undefined
  /** The DNS server that an egress list requires. An internal network requires one only on an old engine. */
  dns: string | undefined
  readonly losses = new Set<Loss>()
  /** By project and name, because the projects on a shared network often have equal service names. */
  readonly services = new Map<string, ServiceRecord>()
  /** Whether the file is out of date. */
  isChanged = true
  #size = 0
  /** The egress entries of each service that only silent connections have needed. */
  readonly #silent = new WeakMap<ServiceRecord, Set<string>>()

  constructor(network: string, nowMs: number) {
    this.network = network
    this.networkKey = network
    this.firstMs = nowMs
    this.lastMs = nowMs
  }

  /** Reads the result of `toJSON`, and skips invalid entries. Returns undefined if the value is not an observation. */
  static from(value: unknown): Observation | undefined {
    const saved = fieldsOf(value)
    const { network, networkKey, dns, firstMs, lastMs, observedMs } = saved
    if (!isName(network) || !isTime(firstMs) || !isTime(lastMs) || !isTime(observedMs))
      return undefined
    const read = Object.assign(new Observation(network, firstMs), { lastMs, observedMs })
    read.networkKey = isName(networkKey) ? networkKey : network
    read.project = isName(saved.project) ? saved.project : undefined
    read.dns = [dnsProxyAddress, dnsProxyAddress6].find((address) => address === dns)
    for (const loss of losses) if (textsOf(saved.losses).includes(loss)) read.lose(loss)
    if (saved.isRunning === true) read.lose('agent-killed')
    for (const stored of Array.isArray(saved.services) ? saved.services : []) {
      const fields = fieldsOf(stored)
      const project = typeof fields.project === 'string' ? fields.project : ''
      const service = isName(fields.name) ? read.service(fields.name, project) : undefined
      if (service === undefined) continue
      read.configure(service, settingsSchema.safeParse(fields.settings).data)
      for (const direction of directions)
        for (const text of textsOf(fields[direction]))
          if (isListable(text, direction)) read.#insert(service, direction, text)
      for (const name of textsOf(fields.lookups)) read.addLookup(service, name)
      for (const mark of marks) if (textsOf(fields.marks).includes(mark)) read.mark(service, mark)
      service.remarked.addAll(textsOf(fields.remarked))
    }
    read.isChanged = false
    return read
  }

  /** Adds what another host has observed on the same network at about the same time. */
  combine(other: Observation): void {
    const observedMs = Math.max(this.observedMs, other.observedMs)
    this.merge(other)
    this.observedMs = observedMs
    this.lastMs = Math.max(this.lastMs, other.lastMs)
    this.dns ??= other.dns
    this.project ??= other.project
  }

  /** Adds an earlier observation of the same network, whose file could not be read at first. */
  merge(earlier: Observation): void {
    this.firstMs = Math.min(this.firstMs, earlier.firstMs)
    this.observedMs += earlier.observedMs
    this.isChanged = true
    for (const loss of earlier.losses) this.lose(loss)
    for (const record of earlier.services.values()) {
      const service = this.service(record.name, record.project)
      if (service === undefined) continue
      service.settings ??= record.settings
      for (const direction of directions)
        for (const text of record[direction]) this.#insert(service, direction, text)
      for (const lookup of record.lookups) this.addLookup(service, lookup)
      for (const mark of record.marks) this.mark(service, mark)
      service.remarked.addAll(record.remarked)
    }
  }

  toJSON(): object {
    const { network, networkKey, project, dns, firstMs, lastMs, observedMs, isRunning } = this
    return {
      network,
      networkKey,
      project,
      dns,
      firstMs,
      lastMs,
      observedMs,
      isRunning,
      losses: [...this.losses],
      services: [...this.services.values()].map(({ name, project, settings, ...sets }) => ({
        name,
        project,
        settings,
        ...Object.fromEntries(Object.entries(sets).map(([key, set]) => [key, [...set]])),
      })),
    }
  }

  /** Returns the record of a service, which is created if there is room. */
  service(name: string, project = ''): ServiceRecord | undefined {
    const key = keyOf(name, project)
    if (this.services.has(key)) return this.services.get(key)
    if (this.services.size >= limits.services) return void this.lose('network-full')
    this.services.set(key, {
      name,
      project,
      settings: undefined,
      ingress: new Set(),
      egress: new Set(),
      lookups: new Set(),
      marks: new Set(),
      remarked: new Remarked(),
    })
    this.isChanged = true
    return this.services.get(key)
  }

  /** Returns the records of a project. */
  servicesOf(project: string): readonly ServiceRecord[] {
    return [...this.services.values()].filter((record) => record.project === project)
  }

  /** Discards the records of a project. */
  discard(project: string): void {
    for (const record of this.servicesOf(project)) {
      this.services.delete(keyOf(record.name, record.project))
      this.#size -= record.ingress.size + record.egress.size + record.lookups.size
    }
    this.isChanged = true
  }

  /** Stores the settings of a service, unless it has those of a newer container. */
  configure(service: ServiceRecord, settings: ServiceSettings | undefined): void {
    if (settings === undefined || settings.createdMs < (service.settings?.createdMs ?? 0)) return
    this.isChanged ||= !isDeepStrictEqual(settings, service.settings)
    service.settings = settings
  }

  /**
   * Adds an egress entry of `entriesOf`. A failed or unused connection is silent, and must not put an entry
   * without `/tls` beside one with it.
   */
  addServer(service: ServiceRecord, entry: PolicyEntry, isSilent = false): void {
    const { egress } = service
    const { peer, protocol, ports } = entry
    const isTls = checksAll(entry, currentMeaning)
    const plain = formatEntry({ peer, protocol, ports })
    const text = isTls ? `${plain}/tls` : plain
    const silent = this.#silent.get(service) ?? new Set<string>()
    if (service.remarked.delete('unaccepted-egress', plain)) this.isChanged = true
    this.#silent.set(service, silent)
    if (isSilent && (egress.has(plain) || egress.has(`${plain}/tls`))) return
    if (silent.delete(plain) && isTls) this.#size -= Number(egress.delete(plain))
    this.#insert(service, 'egress', text)
    if (isSilent && egress.has(text)) silent.add(text)
  }

  /** Adds an ingress entry of `entriesOf`. `isInternet` returns whether `internet` includes an address. */
  addClient(
    service: ServiceRecord,
    entry: PolicyEntry,
    isInternet: (address: string) => boolean,
  ): void {
    const direction = 'ingress'
    const text = formatEntry(entry)
    if (service.remarked.delete('unaccepted-ingress', text)) this.isChanged = true
    if (service.ingress.has(text)) return
    if (entry.peer.kind !== 'cidr' && entry.peer.kind !== 'internet') {
      this.#insert(service, direction, text)
      return
    }
    // A public server has too many clients to list. Destinations are never merged, since that would allow new ones.
    const { ingress } = service
    const isPublic = entry.peer.kind !== 'cidr' || isInternet(addressOf(entry.peer.cidr))
    const merged = formatEntry({ ...entry, peer: { kind: isPublic ? 'internet' : 'any' } })
    if (ingress.has(merged) || ingress.has(formatEntry({ ...entry, peer: { kind: 'any' } }))) return
    const similar = [...ingress].filter((other) => {
      const { peer, ...rest } = parseEntry(other, direction)
      if (peer.kind !== 'cidr' || formatEntry({ ...rest, peer: entry.peer }) !== text) return false
      return isInternet(addressOf(peer.cidr)) === isPublic
    })
    const isMany = text === merged || similar.length >= limits.clients
    if (isMany) for (const other of similar) this.#size -= Number(ingress.delete(other))
    this.#insert(service, direction, isMany ? merged : text)
  }

  /** Notes the entry of TCP connections that their server has not accepted. */
  addUnaccepted(service: ServiceRecord, direction: Direction, entry: PolicyEntry): void {
    const { peer, protocol, ports } = entry
    const text = formatEntry({ peer, protocol, ports })
    if (!hasEntry(service, direction, text)) this.#remark(service, `unaccepted-${direction}`, text)
  }

  /** Adds the egress entry of a multicast or broadcast address. */
  addGroup(service: ServiceRecord, entry: PolicyEntry, isLinkLocal: boolean): void {
    this.addServer(service, entry)
    this.#remark(service, isLinkLocal ? 'link-local-multicast' : 'multicast', formatEntry(entry))
  }

  /** Adds the reverse lookup of an address that is not a peer. A list never has the address of a container. */
  addReversed(service: ServiceRecord, address: string, isVirtual: boolean): void {
    const peer = { kind: 'cidr', cidr: hostCidr(address) } as const
    if (isVirtual) this.#remark(service, 'virtual-reverse', address)
    else this.#remark(service, 'reverse', formatEntry({ peer, protocol: 'icmp', ports: undefined }))
  }

  /** Removes the lookups that the services of a project have made for one of them, with a search domain appended. */
  forgetLookupsOf({ name, project }: ServiceRecord, search: readonly string[]): void {
    for (const { lookups } of this.servicesOf(project))
      for (const domain of search)
        this.#size -= Number(lookups.delete(`${name.toLowerCase()}.${domain}`))
  }

  #remark(service: ServiceRecord, ...remark: Parameters<Remarked['add']>): void {
    if (service.remarked.add(...remark)) this.isChanged = true
  }

  /** Adds a name that a service has looked up, unless it is another such name with a search domain appended. */
  addLookup(service: ServiceRecord, name: string, search: readonly string[] = []): void {
    const { lookups } = service
    if (lookups.has(name) || !isListableName(name) || isSearchName(name, lookups, search)) return
    for (const domain of search) this.#size -= Number(lookups.delete(`${name}.${domain}`))
    this.#insert(service, 'lookups', name)
  }

  mark(service: ServiceRecord, mark: Mark): void {
    this.isChanged ||= !service.marks.has(mark)
    service.marks.add(mark)
  }

  lose(loss: Loss): void {
    this.isChanged ||= !this.losses.has(loss)
    this.losses.add(loss)
  }

  #insert(service: ServiceRecord, set: Direction | 'lookups', text: string): void {
    if (service[set].has(text)) return
    if (service[set].size >= limits.perService) this.mark(service, 'full')
    else if (this.#size >= limits.perNetwork) this.lose('network-full')
    else {
      service[set].add(text)
      this.#size++
      this.isChanged = true
    }
  }
}

/** Returns the egress entries that a service needs, as a list spells them. */
export function egressOf({ egress, remarked }: ServiceRecord): readonly string[] {
  // A program that resolves any address would fill the list, and still fail for the next one.
  const reversed = remarked.isFull('reverse') ? [] : remarked.of('reverse')
  return [...egress, ...reversed].map((text) => {
    const entry = parseEntry(text, 'egress')
    if (entry.protocol !== 'tcp') return text
    return formatEntry(entry.isTls ? asChecked(entry) : asUnchecked(entry))
  })
}

/** Returns whether a service has needed an entry, its form with `/tls`, or the one for all clients. */
export function hasEntry(service: ServiceRecord, direction: Direction, text: string): boolean {
  const entry = parseEntry(text, direction)
  const isPublicClient = entry.peer.kind === 'cidr' && isPublicRange(entry.peer.cidr)
  const wider = (['any', ...(isPublicClient ? (['internet'] as const) : [])] as const).map((kind) =>
    formatEntry({ ...entry, peer: { kind } }),
  )
  return [text, `${text}/tls`, ...wider].some((known) => service[direction].has(known))
}

function keyOf(name: string, project: string): string {
  return `${project}/${name}`
}

function isName(value: unknown): value is string {
  return typeof value === 'string' && namePattern.test(value)
}

function isTime(value: unknown): value is number {
  return typeof value === 'number' && value >= 0 && !Number.isNaN(new Date(value).getTime())
}

function textsOf(value: unknown): readonly string[] {
  return Array.isArray(value) ? value.filter((item) => typeof item === 'string') : []
}
