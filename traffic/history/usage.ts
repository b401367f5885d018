/**
 * The last use of each entry of this host's lists. It does not depend on the size of the history, and it belongs to the
 * service, so it outlives the containers. A connection uses the first entry that matches it. A lookup uses all entries
 * that allow it, and a multicast uses all that may.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Service } from '../../driver/container/record.ts'
import type { Selector } from '../../driver/container/select.ts'
import { fromJsonLines, LineFile, readIfExists } from '../../files/file.ts'
import { jobOfNetwork } from '../../names/job.ts'
import type { Names } from '../../names/names.ts'
import { coversService } from '../../policy/decision.ts'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { listsAddress, reversedAddress } from '../../policy/dns/reverse.ts'
import type { RecentContainers } from '../../policy/recent.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import { onStore, type Source } from '../../runtime/trigger.ts'
import { isWithin } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import { type Direction, directions, formatEntry } from '../../topology/policy/entry.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { entriesOf, limits as listLimits } from '../../topology/policy/list.ts'
import { patternsMatching } from '../../topology/policy/names.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Store } from '../../topology/store/store.ts'
import type { Gap, Multicast, TrafficEvents } from '../connection.ts'
import { isHiddenBy } from '../sighting.ts'

/** The limits of the record. A use that is discarded counts as a gap of its service. */
export const limits = {
  services: 2_048,
  perService: 2 * (listLimits.names + listLimits.entries),
  entries: 32_768,
  /** The time by which the file may lag behind a later use. The first use is written at once. */
  lagMs: 3_600_000,
  /** The delay before the service of a new container is registered. Docker names it meanwhile. */
  nameMs: 1_000,
} as const

/** The last use of an entry in force, in canonical text. Stored lists are expanded. */
export interface EntryUse {
  readonly direction: Direction
  readonly entry: string
  readonly lastMs: number
}

/** The use of the lists of a service on this host. All times are Unix times in milliseconds. */
export interface ListUsage {
  /** The time since which its lists are recorded. */
  readonly firstMs: number
  /** The end of the last gap, or else `firstMs`. An entry without a later use has had none since then. */
  readonly completeSinceMs: number
  readonly uses: readonly EntryUse[]
}

/** The dependencies of the record. */
export interface UsageDependencies {
  readonly stateDir: string
  readonly hostId: string
  readonly store: Store
  readonly recent: RecentContainers
  readonly names: Names
  readonly namesSettled: () => Promise<void>
  readonly selector: Pick<Selector, 'serviceOf'>
  readonly queries: Source<JudgedQuery>
  readonly stream: Source<TrafficEvents>
  readonly gaps: Source<Gap>
}

/** The start of a service's record, and at most one use. Gaps need no line, because each start of an agent is one. */
const lineSchema = z.object({
  service: z.string(),
  firstMs: z.number(),
  use: z.tuple([z.enum(directions), z.string(), z.number()]).optional(),
})

type Line = z.infer<typeof lineSchema>

interface Used extends EntryUse {
  lastMs: number
  savedMs: number
}

interface ServiceUses {
  readonly key: string
  firstMs: number
  gapMs: number
  /** The longest-idle entry comes first. */
  readonly uses: Map<string, Used>
}

/** The record of one host. */
export class EntryUsage {
  readonly #dependencies: UsageDependencies
  readonly #file: StateFile
  /** The longest-idle service comes first. */
  readonly #services = new Map<string, ServiceUses>()
  /** The keys of the services of the running endpoints, and their egress entries by DNS name or keyword. */
  readonly #keys = new Map<string, string>()
  readonly #egress = new Map<string, ReadonlyMap<string, readonly string[]>>()
  readonly #unsaved = new Map<ServiceUses | Used, ServiceUses>()
  #size = 0
  /** The end of the last gap that may concern any service. */
  #gapMs = Date.now()

  constructor(scope: Scope, dependencies: UsageDependencies) {
    const { stateDir, store, queries, stream, gaps, namesSettled } = dependencies
    const file = join(stateDir, 'used-entries')
    const lines = new LineFile(file, limits.services)
    this.#dependencies = dependencies
    this.#file = new StateFile(scope, {
      name: 'flows-usage-file',
      what: 'the record of used entries',
      file,
      load: () => this.#load(readIfExists(file) ?? ''),
      save: () => {
        const changes = [...this.#unsaved].map(([part, service]) => lineOf(service, part))
        lines.write(changes, () => this.#allLines())
        this.#unsaved.clear()
      },
    })
    const resync = () => this.#noteGap({ port: '', of: 'sent', reason: 'agent-failed' })
    const watch = <Event>(name: string, source: Source<Event>, handle: (event: Event) => void) =>
      scope.watch({ name: `flows-usage-${name}`, source, handle, resync })
    watch('lookups', queries, (query) => this.#addLookup(query))
    watch('multicasts', stream, ({ multicasts = [] }) => {
      for (const multicast of multicasts) this.#addMulticast(multicast)
    })
    watch('gaps', gaps, (gap) => this.#noteGap(gap))
    const forget = ({ kind }: { readonly kind: string }) => {
      if (kind !== 'endpoint' && kind !== 'dockerName' && kind !== 'policyList') return false
      this.#keys.clear()
      this.#egress.clear()
      return true
    }
    scope.loop({
      name: 'flows-usage-services',
      triggers: [onStore(store, forget, limits.nameMs)],
      pass: async () => {
        await namesSettled()
        this.#keys.clear()
        for (const id of this.#localEndpoints()) this.#open(id)
      },
    })
    scope.onClose(() => {
      for (const service of this.#services.values())
        for (const used of service.uses.values())
          if (used.savedMs !== used.lastMs) this.#save(service, used)
    })
  }

  /** Returns the record of a service as `Selector.serviceOf` names it, or of a container without one by its name. */
  of(owner: Service): ListUsage {
    const { firstMs = Date.now(), gapMs = 0, uses } = this.#services.get(keyOf(owner)) ?? {}
    return {
      firstMs,
      completeSinceMs: Math.max(firstMs, gapMs, this.#gapMs),
      uses: [...(uses?.values() ?? [])].map(({ savedMs, ...use }) => use),
    }
  }

  /** Notes the use of an entry of an endpoint's list. The list of another host's endpoint is left to that host. */
  add(endpoint: string, { direction, entry, lastMs }: EntryUse): void {
    const service = this.#open(endpoint)
    if (service === undefined) return
    const used = this.#put(service, { direction, entry, lastMs: Math.floor(lastMs) })
    if (used.lastMs - used.savedMs >= limits.lagMs) this.#save(service, used)
  }

  #addLookup({ endpoint, name, verdict }: JudgedQuery): void {
    if (verdict !== 'allowed') return
    const lastMs = Date.now()
    const egress = this.#egressOf(endpoint)
    const named = patternsMatching(name).flatMap((pattern) => egress.get(pattern) ?? [])
    for (const entry of named.length > 0 ? named : (egress.get('') ?? []))
      this.add(endpoint, { direction: 'egress', entry, lastMs })
    const address = reversedAddress(name)
    if (address === undefined) return
    const { recent } = this.#dependencies
    const policy = policyInForce(recent.reader, recent.endpoint(endpoint))
    for (const direction of directions)
      for (const listed of entriesOf(policy, direction).filter(
        ({ peer }) => peer.kind === 'cidr',
      )) {
        const entry = formatEntry(listed)
        if (listsAddress({ [direction]: [entry] }, address))
          this.add(endpoint, { direction, entry, lastMs })
      }
  }

  #addMulticast({ sender, group, port, neighbors }: Multicast): void {
    const { recent } = this.#dependencies
    const useAll = (id: string, direction: Direction, address: string) => {
      for (const listed of entriesOf(
        policyInForce(recent.reader, recent.endpoint(id)),
        direction,
      )) {
        const { peer } = listed
        const mayMatch =
          peer.kind === 'cidr'
            ? isWithin(address, peer.cidr)
            : peer.kind === 'any' || (peer.kind === 'container' && direction === 'ingress')
        if (mayMatch && coversService(listed, 'udp', port))
          this.add(id, { direction, entry: formatEntry(listed), lastMs: Date.now() })
      }
    }
    useAll(sender.port, 'egress', group)
    for (const id of neighbors) useAll(id, 'ingress', sender.address)
  }

  /** Returns the DNS entries by their names. The empty name has the first entry that allows all other lookups. */
  #egressOf(endpoint: string): ReadonlyMap<string, readonly string[]> {
    const known = this.#egress.get(endpoint)
    if (known !== undefined) return known
    const { recent } = this.#dependencies
    const entries = entriesOf(policyInForce(recent.reader, recent.endpoint(endpoint)), 'egress')
    const open = entries.find(({ peer }) => peer.kind === 'any' || peer.kind === 'internet')
    const groups = groupBy(
      entries.filter((entry) => entry === open || entry.peer.kind === 'dns'),
      ({ peer }) => (peer.kind === 'dns' ? peer.name : ''),
    )
    const egress = new Map([...groups].map(([name, same]) => [name, same.map(formatEntry)]))
    this.#egress.set(endpoint, egress)
    return egress
  }

  #noteGap(gap: Gap): void {
    if (gap.of === 'denials') return
    if (gap.port === '') {
      this.#gapMs = Date.now()
      return
    }
    for (const id of new Set([gap.port, ...this.#localEndpoints()])) {
      const service = isHiddenBy(this.#dependencies, gap, id) ? this.#open(id) : undefined
      if (service !== undefined) service.gapMs = Date.now()
    }
  }

  #localEndpoints(): readonly string[] {
    const { store, hostId } = this.#dependencies
    return referrers(store, 'endpoint', 'host', hostId).flatMap(({ id, policy }) =>
      policy === undefined ? [] : id,
    )
  }

  /** Returns the record of a local endpoint's service. A job has its report instead. */
  #open(id: string): ServiceUses | undefined {
    const key = this.#keys.get(id) ?? this.#findKey(id)
    if (key === undefined) return undefined
    const isNew = !this.#services.has(key)
    const service = this.#serviceOf(key, Date.now())
    if (isNew) this.#save(service, service)
    return service
  }

  #findKey(id: string): string | undefined {
    const { recent, hostId, names, selector } = this.#dependencies
    const endpoint = recent.endpoint(id)
    if (endpoint?.host !== hostId || endpoint.policy === undefined) return undefined
    if (recent.names(endpoint.network).some(jobOfNetwork)) return undefined
    const name = names.get(id)
    const owner = selector.serviceOf(endpoint) ?? (name === undefined ? undefined : { name })
    if (owner !== undefined) this.#keys.set(id, keyOf(owner))
    return owner && keyOf(owner)
  }

  #serviceOf(key: string, firstMs: number): ServiceUses {
    const service = this.#services.get(key) ?? { key, firstMs, gapMs: 0, uses: new Map() }
    this.#services.delete(key)
    this.#services.set(key, service)
    for (const oldest of this.#services.values()) {
      if (this.#services.size <= limits.services && this.#size <= limits.entries) break
      this.#services.delete(oldest.key)
      this.#size -= oldest.uses.size
      for (const part of [oldest, ...oldest.uses.values()]) this.#unsaved.delete(part)
    }
    return service
  }

  #put(service: ServiceUses, use: EntryUse): Used {
    const key = `${use.direction} ${use.entry}`
    const used = service.uses.get(key) ?? { ...use, savedMs: Number.NEGATIVE_INFINITY }
    used.lastMs = Math.max(used.lastMs, use.lastMs)
    if (!service.uses.delete(key)) this.#size++
    service.uses.set(key, used)
    for (const [oldestKey, oldest] of service.uses) {
      if (service.uses.size <= limits.perService) break
      service.uses.delete(oldestKey)
      service.gapMs = Math.max(service.gapMs, oldest.lastMs + 1)
      this.#unsaved.delete(oldest)
      this.#size--
    }
    return used
  }

  #save(service: ServiceUses, part: ServiceUses | Used): void {
    if ('savedMs' in part) part.savedMs = part.lastMs
    this.#unsaved.set(part, service)
    this.#file.saveWithin(0)
  }

  #allLines(): readonly Line[] {
    return [...this.#services.values()].flatMap((service) =>
      (service.uses.size === 0 ? [service] : [...service.uses.values()]).map((part) =>
        lineOf(service, part),
      ),
    )
  }

  #load(text: string): void {
    const isLine = (value: unknown): value is Line => lineSchema.safeParse(value).success
    // A damaged line is from before this agent, and so from before the last gap.
    for (const { service: key, firstMs, use } of fromJsonLines(text, isLine).values) {
      const service = this.#serviceOf(key, firstMs)
      service.firstMs = Math.min(service.firstMs, firstMs)
      if (use === undefined) continue
      const [direction, entry, lastMs] = use
      const used = this.#put(service, { direction, entry, lastMs })
      used.savedMs = Math.max(used.savedMs, lastMs)
    }
  }
}

function keyOf({ project = '', name }: Service): string {
  return `${project}/${name}`
}

function lineOf({ key, firstMs }: ServiceUses, part: ServiceUses | Used): Line {
  const line = { service: key, firstMs }
  return 'entry' in part ? { ...line, use: [part.direction, part.entry, part.lastMs] } : line
}
