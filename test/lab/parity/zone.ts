/** The sites of a case, their addresses, and the responses of a recursive server for them. */
import { isIPv6 } from 'node:net'
import dns from 'dns-packet'
import type { SeenQuery } from '../dns-upstream.ts'

/** A name and its records. */
export interface Site {
  /** From 1 to 99. Each address of the site contains it. */
  readonly id: number
  readonly name: string
  /** The CNAME records that lead from the name to the addresses. */
  readonly chain: readonly { readonly target: string; readonly ttlS: number }[]
  readonly ttlS: number
  /** The addresses in one answer. */
  readonly size: number
  /** Whether each answer has new addresses. */
  readonly isRotating: boolean
  readonly hasIpv6: boolean
  readonly isPrivate: boolean
  /** Whether the name is missing until a step creates it. */
  readonly isLate: boolean
}

/** The subnets that contain all sites. */
export const siteSubnets = ['44.0.0.0/8', '10.128.0.0/9', '2001:db8:44::/48'] as const

/** Returns the address with a number, from 0. */
export function addressOf({ id, isPrivate }: Site, number: number, isIpv6 = false): string {
  if (isIpv6) return `2001:db8:44:${id}::${(number + 1).toString(16)}`
  const rest = `${Math.floor(number / 250)}.${(number % 250) + 1}`
  return isPrivate ? `10.${128 + id}.${rest}` : `44.${id}.${rest}`
}

/** Returns the id of the site that has an address. */
export function siteAt(address: string): number {
  return isIPv6(address) ? Number(address.split(':')[3]) : Number(address.split('.')[1]) % 128
}

const nxDomain = 3
const soa: dns.Answer = {
  name: '.',
  type: 'SOA',
  ttl: 900,
  data: { mname: 'ns.example', rname: 'admin.example', minimum: 900 },
}

/** The records of some sites. */
export class Zone {
  readonly #sites: Set<Site>
  readonly #isPartial: boolean
  /** The next address of each rotating site. */
  readonly #next = new Map<Site, number>()

  /** With `isPartial`, a truncated response has the records that fit, as BIND's has. Otherwise it has none. */
  constructor(sites: readonly Site[], isPartial: boolean) {
    this.#sites = new Set(sites.filter(({ isLate }) => !isLate))
    this.#isPartial = isPartial
  }

  add(site: Site): void {
    this.#sites.add(site)
  }

  respond({ name, type, transport, bytes }: SeenQuery): dns.Packet {
    const { id, questions, additionals = [] } = dns.decode(bytes)
    const found = type === 'PTR' ? this.#pointerOf(name) : this.#recordsOf(name, type)
    const answers = found ?? []
    const response = {
      id,
      type: 'response' as const,
      flags: dns.RECURSION_DESIRED | dns.RECURSION_AVAILABLE | (found ? 0 : nxDomain),
      questions,
      answers,
      authorities: answers.some((record) => record.type === type) ? [] : [soa],
    }
    const udpSize = additionals.find((record) => record.type === 'OPT')?.udpPayloadSize ?? 512
    while (transport === 'udp' && dns.encodingLength(response) > udpSize) {
      response.flags |= dns.TRUNCATED_RESPONSE
      answers.length = this.#isPartial ? answers.length - 1 : 0
    }
    return response
  }

  #recordsOf(asked: string, type: string): dns.Answer[] | undefined {
    for (const site of this.#sites) {
      const owners = [site.name, ...site.chain.map(({ target }) => target)]
      const from = owners.findIndex((owner) => owner.toLowerCase() === asked.toLowerCase())
      if (from < 0) continue
      const records: dns.Answer[] = []
      let name = asked
      for (const { target, ttlS } of site.chain.slice(from)) {
        records.push({ name, type: 'CNAME', ttl: ttlS, data: target })
        name = target
      }
      if (type === 'A' || (type === 'AAAA' && site.hasIpv6))
        for (const data of this.#addressesOf(site, type === 'AAAA'))
          records.push({ name, type, ttl: site.ttlS, data })
      return records
    }
    return undefined
  }

  #addressesOf(site: Site, isIpv6: boolean): readonly string[] {
    const first = this.#next.get(site) ?? 0
    if (site.isRotating) this.#next.set(site, first + site.size)
    return Array.from({ length: site.size }, (_, at) => addressOf(site, first + at, isIpv6))
  }

  #pointerOf(name: string): dns.Answer[] | undefined {
    const labels = name.split('.').slice(0, -2).reverse()
    const id = labels.length > 4 ? Number(labels.slice(12, 16).join('')) : siteAt(labels.join('.'))
    const site = [...this.#sites].find((site) => site.id === id)
    return site && [{ name, type: 'PTR', ttl: site.ttlS, data: site.name }]
  }
}
