/**
 * The generator of cases: a zone, a container's settings, a list that covers the zone, and steps. It leaves out only
 * what docs/reference/network-policy.md denies on purpose, and a comment names each such rule.
 */
import { randomOf } from '../random.ts'
import { type Client, clients } from './clients.ts'
import type { Site } from './zone.ts'

/** The clients of the published port. */
export const origins = ['outside', 'outside6', 'localhost', 'localhost6'] as const
export type Origin = (typeof origins)[number]

/** A client resolves a name of a site, and connects. The family 0 means both. */
export interface Lookup {
  readonly kind: 'lookup' | 'cname-target'
  readonly site: Site
  readonly client: Client
  readonly name: string
  readonly family: 0 | 4 | 6
}

/** steps.ts has the meaning of each kind. */
export type Step =
  | Lookup
  | { readonly kind: 'cached' | 'redirect' | 'busy' | 'create'; readonly site: Site }
  | { readonly kind: 'reverse'; readonly site: Site; readonly client: Client }
  | { readonly kind: 'published'; readonly from: Origin }
  | { readonly kind: 'open'; readonly site: Site; readonly isHalfClosed: boolean }
  | { readonly kind: 'open-published'; readonly from: Origin; readonly isHalfClosed: boolean }
  | { readonly kind: 'open-neighbor'; readonly isHalfClosed: boolean }
  | { readonly kind: 'pause'; readonly isLong: boolean }
  | { readonly kind: 'replace'; readonly list: readonly string[] }
  | { readonly kind: 'restart'; readonly during: Site }
  | { readonly kind: 'kill' | 'finish' }

export interface Settings {
  readonly hasIpv6: boolean
  readonly hasOwnServer: boolean
  /** The transport that the network blocks on port 53. */
  readonly blocked: 'udp' | 'tcp' | undefined
  readonly truncation: 'partial' | 'empty'
  readonly search: readonly string[]
  readonly options: readonly string[]
  readonly ingress: string | undefined
  /** Only a stored list can be replaced. */
  readonly isStored: boolean
  /** Whether the agent keeps an address for seconds instead of an hour, so that a pause is like hours. */
  readonly isHoldShort: boolean
}

export interface Case {
  readonly settings: Settings
  readonly sites: readonly Site[]
  readonly list: readonly string[]
  readonly steps: readonly Step[]
}

/** The port of the container, which is published, and of its neighbor. */
export const servedPort = 8000

const stepCount = 30
const longTtlS = 3_600
const isLasting = ({ ttlS }: { readonly ttlS: number }) => ttlS === longTtlS
const searchDomain = 'corp.example'
const domains = [searchDomain, `prod.${searchDomain}`, 'example.com', 'eu.shop.example.org']
const plain = { chain: [], ttlS: 0, hasIpv6: false, isPrivate: false, isLate: false }
/** An object store, with 8 new addresses in each answer. */
const store: Site = { id: 90, name: 'store.example.com', ...plain, size: 8, isRotating: true }
/** No list covers this site. */
export const unlisted: Site = { ...store, id: 91, name: 'unlisted.example.net', size: 1 }

class Dice {
  readonly below: (bound: number) => number

  constructor(seed: number) {
    this.below = randomOf(seed).below
  }

  oneIn(count: number): boolean {
    return this.below(count) === 0
  }

  of<const T>(choices: readonly T[]): T {
    return choices[this.below(choices.length)] as T
  }

  /** Sometimes mixes the case of a name. */
  spell(name: string): string {
    if (!this.oneIn(3)) return name
    return name.replace(/[a-z]/g, (letter) => (this.oneIn(2) ? letter.toUpperCase() : letter))
  }
}

export function drawCase(seed: number): Case {
  const dice = new Dice(seed)
  const settings = drawSettings(dice)
  const sites = Array.from({ length: 6 }, (_, at) => drawSite(dice, at + 1))
  const list = drawList(dice, sites)
  const steps = new StepGenerator(dice, settings, sites, list).draw()
  return { settings, sites: [...sites, store, unlisted], list, steps }
}

function drawSettings(dice: Dice): Settings {
  const blocked = dice.of(['udp', 'tcp', undefined, undefined, undefined])
  return {
    hasIpv6: dice.oneIn(2),
    hasOwnServer: dice.oneIn(2),
    blocked,
    truncation: dice.of(['partial', 'empty']),
    search: dice.of([[], [searchDomain], ['lan.example', searchDomain, 'example.com']]),
    options: [
      ...dice.of([[], [], ['ndots:1'], ['ndots:2'], ['ndots:5']]),
      ...dice.of([[], [], ['edns0'], ['single-request']]),
      ...(blocked === 'udp' || (blocked === undefined && dice.oneIn(5)) ? ['use-vc'] : []),
    ],
    ingress: dice.of([undefined, `any:${servedPort}`]),
    isStored: !dice.oneIn(4),
    isHoldShort: dice.oneIn(2),
  }
}

function drawSite(dice: Dice, id: number): Site {
  const ttl = () => dice.of([0, 1, 2, longTtlS, longTtlS, longTtlS])
  return {
    id,
    name: `site${id}.${dice.of(domains)}`,
    chain: Array.from({ length: dice.of([0, 0, 1, 1, 2, 4]) }, (_, at) => ({
      target: dice.spell(`edge${id}-${at}.cdn.example.net`),
      ttlS: ttl(),
    })),
    ttlS: ttl(),
    // Without EDNS, 20 addresses are truncated. 60 always are.
    size: dice.of([1, 1, 2, 8, 20, 60]),
    isRotating: dice.oneIn(2),
    hasIpv6: dice.oneIn(2),
    isPrivate: dice.oneIn(6),
    isLate: id === 1 && dice.oneIn(3),
  }
}

function drawList(dice: Dice, sites: readonly Site[]): readonly string[] {
  const peers = [...sites, store].map(({ name, isPrivate }) => {
    // A wildcard does not allow private addresses.
    if (isPrivate || dice.oneIn(2)) return name
    const labels = name.split('.')
    return ['*', ...labels.slice(1 + dice.below(labels.length - 2))].join('.')
  })
  const entries = [...new Set(peers)].map(
    (peer) => dice.spell(peer) + dice.of([':80', ':80', '', '/tcp', ':80-90', '.:80/tcp']),
  )
  return [...entries, `neighbor:${servedPort}`]
}

/** Draws each step from those that make sense after the earlier ones. */
class StepGenerator {
  readonly #dice: Dice
  readonly #settings: Settings
  readonly #sites: readonly Site[]
  readonly #steps: Step[] = []
  readonly #missing: Set<Site>
  readonly #resolved = new Set<Site>()
  #list: readonly string[]

  constructor(dice: Dice, settings: Settings, sites: readonly Site[], list: readonly string[]) {
    this.#dice = dice
    this.#settings = settings
    this.#sites = sites
    this.#list = list
    this.#missing = new Set(sites.filter(({ isLate }) => isLate))
  }

  draw(): readonly Step[] {
    const dice = this.#dice
    const { isHoldShort, isStored } = this.#settings
    // These take seconds, so each comes once, when the clients have something to lose.
    const events = [
      () => (isHoldShort ? [] : [{ kind: 'busy', site: store } as const]),
      () => (isHoldShort ? [{ kind: 'pause', isLong: dice.oneIn(5) } as const] : []),
      () => (isStored ? this.#replace() : []),
      () => this.#restart(),
      () => [...this.#missing].flatMap((site) => this.#create(site)),
    ].map((draw) => ({ draw, at: 10 + dice.below(stepCount - 10) }))
    for (let at = 0; at < stepCount; at++) {
      for (const event of events.filter((event) => event.at === at)) {
        const steps = event.draw()
        // The next lookup of a site would repair what the event has lost.
        if (steps.length > 0)
          this.#steps.push(...steps, ...this.#sites.flatMap((site) => this.#reuses(site)))
      }
      this.#steps.push(...this.#traffic(dice.of(this.#sites)))
    }
    return [...this.#steps, { kind: 'finish' }]
  }

  #traffic(site: Site): readonly Step[] {
    const dice = this.#dice
    const isHalfClosed = dice.oneIn(2)
    const from = dice.of(origins)
    const choices: (() => readonly Step[])[] = [
      () => [this.#lookup(site)],
      () => [this.#lookup(site)],
      () => [this.#lookup(site), { kind: 'open', site, isHalfClosed }],
      () => [
        dice.of<Step>([
          { kind: 'published', from },
          // The host's NAT ends this one after a minute, with or without a list. The bridge has Docker's proxy there.
          { kind: 'open-published', from, isHalfClosed: isHalfClosed && from !== 'localhost' },
          { kind: 'open-neighbor', isHalfClosed },
        ]),
      ],
    ]
    const reuses = this.#reuses(site)
    if (reuses.length > 0)
      choices.push(
        () => [dice.of(reuses)],
        () => [dice.of(reuses)],
      )
    // The agent can know an address without a lookup only if an exact entry always resolves to it, in full.
    const isExact = this.#list.some((entry) => entry.toLowerCase().startsWith(site.name))
    const needsTcp = site.size > 20 && this.#settings.blocked === 'tcp'
    if (isExact && !site.isRotating && !site.isLate && !needsTcp && !this.#resolved.has(site))
      return [{ kind: 'redirect', site }, this.#lookup(site)]
    return dice.of(choices)()
  }

  /** Returns the steps that depend on an earlier lookup of a site. */
  #reuses(site: Site): readonly Step[] {
    if (!this.#resolved.has(site)) return []
    const steps: Step[] = []
    // An address expires after its TTL and the hold time, unless the name still resolves to it.
    if ([site, ...site.chain].every(isLasting) || !site.isRotating || !this.#settings.isHoldShort)
      steps.push(
        { kind: 'cached', site },
        { kind: 'reverse', site, client: this.#client(['glibc', 'musl', 'go']) },
      )
    // A client asks for the target of a CNAME only while it may cache the records that lead there.
    const targets = site.chain.filter((_, at) => site.chain.slice(0, at + 1).every(isLasting))
    if (targets.length > 0)
      steps.push(this.#request('cname-target', site, this.#dice.of(targets).target))
    return steps
  }

  #lookup(site: Site): Lookup {
    const { search } = this.#settings
    const short = search.flatMap((domain) =>
      site.name.endsWith(`.${domain}`) ? site.name.slice(0, -domain.length - 1) : [],
    )
    const lookup = this.#request('lookup', site, site.name)
    if (!this.#missing.has(site)) this.#resolved.add(site)
    // nginx has no search list.
    if (lookup.client === 'nginx') return lookup
    const names = [lookup.name, `${lookup.name}.`, ...short, ...short]
    return { ...lookup, name: this.#dice.of(names) }
  }

  #request(kind: Lookup['kind'], site: Site, name: string): Lookup {
    const dice = this.#dice
    const client = this.#client(clients)
    const family = dice.of(this.#settings.hasIpv6 && site.hasIpv6 ? [0, 4, 6] : [0, 4])
    // nginx picks a random address, so it must not get IPv6 addresses that it cannot reach.
    const isOnly4 = client === 'nginx' && !this.#settings.hasIpv6
    return { kind, site, client, name: dice.spell(name), family: isOnly4 ? 4 : family }
  }

  /** It leaves out the clients that would only wait for their timeouts on the bridge. */
  #client(choices: readonly Client[]): Client {
    const { blocked } = this.#settings
    // The others ignore `use-vc`.
    if (blocked === 'udp') return this.#dice.of(['glibc', 'go'])
    return this.#dice.of(choices.filter((client) => blocked !== 'tcp' || client !== 'nginx'))
  }

  #replace(): readonly Step[] {
    this.#list = drawList(this.#dice, this.#sites)
    return [{ kind: 'replace', list: this.#list }]
  }

  #create(site: Site): readonly Step[] {
    const negative = this.#lookup(site)
    this.#missing.delete(site)
    return [negative, { kind: 'create', site }, this.#lookup(site)]
  }

  #restart(): readonly Step[] {
    const dice = this.#dice
    if (!dice.oneIn(3)) return [{ kind: 'restart', during: dice.of(this.#sites) }]
    // The connections that the agent proxies end when it is killed.
    const isProxied = (from: Origin) =>
      from === 'localhost6' || (from === 'outside6' && !this.#settings.hasIpv6)
    const hasProxied = this.#steps.some(
      (step) => step.kind === 'open-published' && isProxied(step.from),
    )
    return hasProxied ? [{ kind: 'finish' }, { kind: 'kill' }] : [{ kind: 'kill' }]
  }
}

/** Returns the fields of a step, a site or the settings on one line. */
export function describe(value: Step | Site | Settings): string {
  const words = Object.entries(value).flatMap(([key, field]) => {
    if (field === false || field === undefined || field.length === 0 || key === 'id') return []
    if (field === true) return key
    if (key === 'kind') return field
    if (key !== 'chain') return `${key}=${field.name ?? field}`
    return (field as Site['chain']).map(({ target, ttlS }) => `-(${ttlS} s)-> ${target}`)
  })
  return words.join(' ')
}
