/**
 * The desired state of this host, updated one router at a time. The state, an uplink and most port mappings stay
 * the same object until they change, so that results derived from them can be cached.
 */
import { isDeepStrictEqual } from 'node:util'
import type { ChangeBatch, Reader } from '../../topology/store/store.ts'
import { contains } from '../../values/lookup.ts'
import { uplinkOn } from '../uplink/link.ts'
import {
  composeState,
  type DesiredPortMapping,
  type DesiredRouter,
  type DesiredState,
  type DesiredTunnel,
  type DesiredUplink,
  desiredRouter,
  tunnelsOf,
  type VipReservations,
} from './desired.ts'

/** The uplink of a router before and after an update. */
export interface RouterUpdate {
  readonly router: string
  readonly before: DesiredUplink | undefined
  readonly uplink: DesiredUplink | undefined
  /** The host's UDP ports whose mapping was added, removed or changed. */
  readonly udpPorts: readonly number[]
  /** The host's TCP ports whose mapping was removed or changed. */
  readonly tcpPorts: readonly number[]
}

/** The tunnels, uplinks and port mappings that this host should have. */
export class DesiredHost {
  readonly #store: Reader
  readonly #host: string
  readonly #vipPorts: VipReservations | undefined
  readonly #byRouter = new Map<string, DesiredRouter>()
  readonly #routerByInterface = new Map<string, string>()
  #tunnels: readonly DesiredTunnel[] = []
  #hasZoneChanged = true
  #state: DesiredState | undefined

  constructor(store: Reader, host: string, vipPorts: VipReservations | undefined) {
    this.#vipPorts = vipPorts
    this.#store = store
    this.#host = host
  }

  get state(): DesiredState {
    this.#state ??= composeState(this.#tunnels, [...this.#byRouter.values()])
    return this.#state
  }

  /** The ids of the routers that have an uplink. */
  get routers(): Iterable<string> {
    return this.#byRouter.keys()
  }

  /** Returns the id of the router whose uplink has this host end. */
  routerOf(name: string): string | undefined {
    return this.#routerByInterface.get(name)
  }

  /** Returns whether a commit may have changed this host's tunnels. The next `update` reads them again. */
  onChange({ changes }: ChangeBatch): boolean {
    const isChanged = changes.some(
      (change) =>
        change.kind === 'tunnelZone' ||
        (change.kind === 'hostKey' && change.id === this.#host) ||
        (change.kind === 'zoneMember' &&
          [change.before?.host, change.value?.host].includes(this.#host)),
    )
    this.#hasZoneChanged ||= isChanged
    return isChanged
  }

  /** Reads routers from the store again. An uplink in `retained` keeps its last known state. */
  update(
    routers: Iterable<string>,
    retained: ReadonlySet<string>,
    withTunnels: boolean,
  ): readonly RouterUpdate[] {
    if (this.#hasZoneChanged || withTunnels) this.#updateTunnels(retained.size > 0)
    return [...routers].map((router) => this.#updateRouter(router, retained))
  }

  #updateTunnels(isRetaining: boolean): void {
    const tunnels = tunnelsOf(this.#store, this.#host)
    // A store that has lost the uplinks has lost the zones too, and the tunnels still exist.
    this.#hasZoneChanged = isRetaining && tunnels.length === 0
    if (this.#hasZoneChanged || isDeepStrictEqual(tunnels, this.#tunnels)) return
    this.#tunnels = tunnels
    this.#state = undefined
  }

  #updateRouter(router: string, retained: ReadonlySet<string>): RouterUpdate {
    const known = this.#byRouter.get(router)
    const before = known?.uplink
    const stored = uplinkOn(this.#store, this.#host, router)
    if (contains(retained, before?.interface ?? stored?.interface))
      return { router, before, uplink: before, udpPorts: [], tcpPorts: [] }
    const found = stored && desiredRouter(this.#store, stored, before, this.#vipPorts)
    const uplink = found?.uplink
    const { added, removed } = changedMappings(known?.portMappings ?? [], found?.portMappings ?? [])
    const changed = [...added, ...removed]
    if (uplink !== before || changed.length > 0) this.#state = undefined
    if (before !== undefined) this.#routerByInterface.delete(before.interface)
    if (found === undefined) this.#byRouter.delete(router)
    else {
      this.#byRouter.set(router, found)
      this.#routerByInterface.set(found.uplink.interface, router)
    }
    const udpPorts = changed.flatMap((mapping) =>
      mapping.protocol === 'udp' ? mapping.hostPort : [],
    )
    const tcpPorts = removed.flatMap((mapping) =>
      mapping.protocol === 'tcp' ? mapping.hostPort : [],
    )
    return { router, before, uplink, udpPorts, tcpPorts }
  }
}

/** Returns the mappings that only one of two lists has. */
function changedMappings(
  before: readonly DesiredPortMapping[],
  now: readonly DesiredPortMapping[],
): Record<'added' | 'removed', readonly DesiredPortMapping[]> {
  // Most mappings are the same objects in the same order, so the common start and end are skipped.
  let start = 0
  let end = 0
  const shorter = Math.min(before.length, now.length)
  while (start < shorter && before[start] === now[start]) start++
  while (end < shorter - start && before.at(-1 - end) === now.at(-1 - end)) end++
  const removed = new Map(
    before.slice(start, before.length - end).map((mapping) => [keyOf(mapping), mapping]),
  )
  const added = now
    .slice(start, now.length - end)
    .filter((mapping) => !removed.delete(keyOf(mapping)))
  return { added, removed: [...removed.values()] }
}

function keyOf(mapping: DesiredPortMapping): string {
  const {
    endpoint,
    protocol,
    hostAddress,
    hostPort,
    address = mapping.proxyAddress,
    address6,
    port,
  } = mapping
  const target = `${mapping.interface} ${address} ${address6} ${port} ${mapping.judgesClients}`
  return `${endpoint} ${protocol} ${hostAddress} ${hostPort} ${target}`
}
