/**
 * Translation of address scopes. A router forwards only between networks of the same scope, where having no scope
 * counts as one. Traffic with a public address of the router is exempt. A network that shares a scope with the
 * external network is routed to it without SNAT.
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { isIpv4 } from '../../api/neutron-objects/resource.ts'
import { etherTypes, type Line } from '../../driver/model/policy/security-group.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Condition } from '../../topology/model.ts'
import { type Link, routerSideOf } from './link.ts'

type Family = 'ipv4' | 'ipv6'

/** The number of ports in one condition. */
const portsMax = 256

/** The scopes of a router's links. */
export class Scopes {
  readonly #cloud: Cloud
  readonly #inside: readonly Link[]
  readonly #gateway: Link | undefined

  constructor(cloud: Cloud, inside: readonly Link[], gateway: Link | undefined) {
    this.#cloud = cloud
    this.#inside = inside
    this.#gateway = gateway
  }

  /** The internal links whose IPv4 addresses are valid on the external network. */
  get routed(): readonly Link[] {
    const scope = this.#gateway && this.#scopeOf(this.#gateway, 'ipv4')
    return scope ? this.#inside.filter((link) => this.#scopeOf(link, 'ipv4') === scope) : []
  }

  /** The internal links whose IPv4 addresses are of another scope than the external network. */
  get foreign(): readonly Link[] {
    const scope = this.#gateway && this.#scopeOf(this.#gateway, 'ipv4')
    return this.#inside.filter(
      (link) => hasFamily(link, 'ipv4') && this.#scopeOf(link, 'ipv4') !== scope,
    )
  }

  /**
   * Returns the outbound rules that drop traffic between scopes. `isPublic` matches the router's public addresses.
   * IPv4 from the gateway is not covered, because only the inbound chain sees its original destination.
   */
  rules(isPublic: { readonly is: string } | undefined): readonly Line[] {
    const all = [...this.#inside, ...(this.#gateway === undefined ? [] : [this.#gateway])]
    return (['ipv4', 'ipv6'] as const).flatMap((family) => {
      const links = all.filter((link) => hasFamily(link, family))
      const isNat = family === 'ipv4' && isPublic !== undefined
      const common: Condition = {
        ethType: { is: etherTypes[family] },
        ...(isNat && { srcGroup: { ...isPublic, not: true } }),
      }
      return [...groupBy(links, (link) => this.#scopeOf(link, family)).values()].flatMap((own) => {
        const from = own.filter((link) => !(isNat && link === this.#gateway))
        const others = links.filter((link) => !own.includes(link))
        return portLists(from).flatMap((inPorts) =>
          portLists(others).map(
            (outPorts): Line => [{ ...common, inPorts, outPorts }, { kind: 'drop' }],
          ),
        )
      })
    })
  }

  #scopeOf({ port }: Link, family: Family): string {
    return this.#cloud.get('networks', port.network_id)?.[`${family}_address_scope`] ?? ''
  }
}

/** Returns conditions that together match the router ports of links. */
export function portLists(links: readonly Link[]): readonly { is: string[] }[] {
  const ids = links.map(({ port }) => routerSideOf(port)).sort()
  return Array.from({ length: Math.ceil(ids.length / portsMax) }, (_, at) => ({
    is: ids.slice(at * portsMax, (at + 1) * portsMax),
  }))
}

function hasFamily({ addresses }: Link, family: Family): boolean {
  return addresses.some(({ ip }) => isIpv4(ip) === (family === 'ipv4'))
}
