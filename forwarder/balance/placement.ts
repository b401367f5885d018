/** The decision whether the datapath balances a router's connections. All hosts reach the same result. */

import type { FlowStateCause } from '../../problems/balancer.ts'
import { balancersOf } from '../../simulator/balancer/addresses.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { Filtered, VirtualRouter, VirtualRouterPort } from '../../simulator/device/device.ts'
import { summaryOf } from '../../simulator/port/tracked.ts'
import type { Host } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { linkTo } from './location.ts'

/** Finds the reasons for which load balancers need flow state. */
export class BalancerPlacement {
  readonly #topology: VirtualTopology
  readonly #hosts = new Map<string, Host>()
  readonly #statefulGroups = new Set<string>()

  constructor(topology: VirtualTopology) {
    this.#topology = topology
  }

  follow(changes: readonly Change[]): void {
    for (const { kind, id, value } of changes) {
      if (kind === 'host' && value !== undefined) this.#hosts.set(id, value)
      else if (kind === 'host') this.#hosts.delete(id)
      if (kind === 'portGroup' && value?.stateful === true) this.#statefulGroups.add(id)
      else if (kind === 'portGroup') this.#statefulGroups.delete(id)
    }
  }

  /** Returns undefined if the datapath can balance. */
  causeOf(router: VirtualRouter): FlowStateCause | undefined {
    const isNested = balancersOf(router).some((balancer) =>
      balancer.members.some(({ address }) => balancer.listens(address)),
    )
    if (isNested) return { code: 'nested' }
    if (this.#topology.natShares.isAlone) return undefined
    for (const host of this.#hosts.values()) {
      if (host.balances === false) return { code: 'datapath', host: host.name }
      if (this.#isUnknown(host)) return { code: 'version', host: host.name }
    }
    if (![...router.ports].every((port) => this.#hasFixedEntries(port))) return { code: 'gateway' }
    return hasDistantMembers(router) ? { code: 'distant' } : undefined
  }

  /** A host that has just joined has not opened its datapath yet, and must not switch the others back and forth. */
  #isUnknown({ id, balances }: Host): boolean {
    return balances === undefined && !this.#topology.peers.isAlive(id)
  }

  /** Returns whether all packets of a sender behind a port reach the router on one known host. */
  #hasFixedEntries(link: VirtualRouterPort): boolean {
    const { peer, role, bound } = link
    if (peer === undefined) return role === 'uplink' || !bound
    if (peer.kind === 'router' || ![link, peer, peer.bridge].every(isPlain)) return false
    return peer.bridge.ports.every((port) => {
      if (port.peer !== undefined) return port === peer
      if ([...port.groups].some((group) => this.#statefulGroups.has(group))) return false
      return (
        !port.bound || (port.hasStaticEntries && (port.container !== undefined || isPlain(port)))
      )
    })
  }
}

function isPlain({ inbound, outbound }: Filtered): boolean {
  return [inbound, outbound].every((chain) => chain === undefined || summaryOf(chain).isPlain)
}

/** Returns whether a member is not on one of the router's bridges. */
export function hasDistantMembers(router: VirtualRouter): boolean {
  return balancersOf(router).some((balancer) =>
    balancer.members.some(({ address }) => !linkTo(router, balancer.addressOf(address))),
  )
}
