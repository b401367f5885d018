/**
 * The controller of the experimental fast path. The fast path is enabled only while nothing on this host
 * needs to see the packets. When it is disabled, new connections use the host's stack, and the programs stay
 * attached until their last connection ends.
 */

import {
  type FastPath,
  type FastPlan,
  fastLimits,
  type RouteInUse,
} from '../../datapath/fast-path.ts'
import type { MonitoredLinks } from '../../datapath/link.ts'
import { cachedByIdentity } from '../../text/cache.ts'
import { errorMessage } from '../../text/error.ts'
import type { DesiredState } from '../host/desired.ts'
import { findForeignRule, type Host } from '../host/foreign-rules.ts'
import { isUplinkName } from '../host/interface.ts'
import type { HostNetwork } from '../host/network.ts'
import type { HostEnvironment } from '../host/nftables.ts'
import { devicesOf, type HostSnapshot, planFastPath } from './plan.ts'

/** The fast path's entry in `midonet status`. `connections` counts the open connections. */
export interface FastPathStatus {
  /** The interfaces on which new connections use the fast path. Empty if they use the host's stack. */
  readonly devices: readonly string[]
  /** The reason why new connections use the host's stack. */
  readonly obstacle: string | undefined
  readonly connections: number
}

/** The fast path and its setting, which the agent passes to the gateway. */
export interface FastPathParts {
  readonly path: FastPath
  /** Whether the operator has enabled the fast path. */
  readonly isWanted: boolean
}

/** Enables, disables and removes the fast path. The gateway calls `follow` in each reconciliation. */
export class FastPathController {
  readonly #path: FastPath
  readonly #isWanted: boolean
  readonly #links: MonitoredLinks
  #devices: readonly string[] = []
  #obstacle: string | undefined = 'no network has an uplink yet'
  #foreignRule: string | undefined
  /** The inputs of `#foreignRule`. */
  #searched:
    | { readonly version: number | undefined; readonly environment: HostEnvironment }
    | undefined
  #planned:
    | { readonly state: DesiredState; readonly host: HostSnapshot; readonly plan: FastPlan }
    | undefined
  /** Reads the routes once for each state of the host's own network. The plan has those of the uplinks. */
  readonly #snapshotOf = cachedByIdentity(({ links, addresses }: HostNetwork): HostSnapshot => {
    const isHosts = ({ owner = 0 }: RouteInUse) => !isUplinkName(this.#links.at(owner)?.name)
    return { links, addresses, routes: this.#path.readRoutes().filter(isHosts) }
  })

  constructor({ path, isWanted }: FastPathParts, links: MonitoredLinks) {
    this.#path = path
    this.#isWanted = isWanted
    this.#links = links
    if (!isWanted) path.close()
  }

  /** The status, or undefined if the fast path is off and no longer installed. */
  get status(): FastPathStatus | undefined {
    if (!this.#isWanted && !this.#path.isInstalled) return undefined
    const [obstacle, connections] = [this.#obstacle, this.#path.countConnections()]
    return { devices: obstacle === undefined ? this.#devices : [], obstacle, connections }
  }

  /**
   * Updates the fast path. `version` is that of the other firewalls (firewall-monitor.ts), if it was just read.
   * Never rejects: an error becomes the obstacle, and traffic uses the host's stack.
   */
  async follow(
    state: DesiredState,
    host: Host,
    network: HostNetwork,
    version: number | undefined,
  ): Promise<void> {
    if (!this.#isWanted && !this.#path.isInstalled) return
    try {
      if (this.#isWanted && state.uplinks.length > 0) await this.#checkRules(host, version)
      else this.#searched = undefined
      this.#obstacle = this.#reconcile(state, this.#snapshotOf(network))
    } catch (error) {
      this.#obstacle = errorMessage(error)
    }
    if (this.#obstacle === undefined) this.#path.open()
    else this.#path.close()
  }

  /** Makes the next `follow` look up the uplinks' interfaces and programs again. */
  distrust(): void {
    this.#planned = undefined
    this.#path.distrust()
  }

  async #checkRules(host: Host, version = this.#searched?.version): Promise<void> {
    const { environment } = host
    if (this.#searched?.environment === environment && this.#searched.version === version) return
    this.#foreignRule = await findForeignRule(host)
    this.#searched = { version, environment }
  }

  #plan(state: DesiredState, host: HostSnapshot): FastPlan {
    if (this.#planned?.state !== state || this.#planned.host !== host) {
      // A list of links costs one look at the pending events, and each lookup by name another.
      const indexes = new Map(this.#links.list().map(({ name, index }) => [name, index]))
      const plan = planFastPath(state, host, indexes)
      this.#planned = { state, host, plan }
    }
    return this.#planned.plan
  }

  /** Installs, updates or removes the programs. Returns the reason why new connections cannot use them, if any. */
  #reconcile(state: DesiredState, host: HostSnapshot): string | undefined {
    const { hasRules, hasIpsec } = this.#path.readPolicy()
    const devices = devicesOf(host).map(({ link }) => link)
    const plan = this.#plan(state, host)
    const filtered = devices.find(({ index }) => this.#path.isFiltered(index))
    const [, obstacle] =
      (
        [
          [!this.#isWanted, 'it is turned off'],
          [state.uplinks.length === 0, 'no network has an uplink'],
          [devices.length === 0, 'no default route uses a plain Ethernet device'],
          [hasRules, 'the host uses policy routing (ip rule)'],
          [hasIpsec, 'the host has IPsec policies'],
          [
            filtered !== undefined,
            `${filtered?.name} has tc filters or eBPF programs of other software`,
          ],
          [
            isTooLarge(plan),
            `the host has over ${fastLimits.routes} routes or ${fastLimits.portMappings} published ports`,
          ],
          [
            state.uplinks.some(({ hasMixedMtus }) => hasMixedMtus),
            'networks of one router have different MTUs',
          ],
          [this.#foreignRule !== undefined, this.#foreignRule],
        ] as const
      ).find(([applies]) => applies) ?? []
    this.#devices = devices.map(({ name }) => name)
    const isNeeded =
      obstacle === undefined ||
      (state.uplinks.length > 0 && this.#path.isInstalled && this.#path.countConnections() > 0)
    // The plan is not updated without a default route, so that connections survive a brief loss of that
    // route.
    const isRouted = host.routes.some(({ dst }) => dst.prefixLength === 0)
    if (!isNeeded && this.#path.isInstalled) this.#path.remove()
    if (isNeeded && isRouted && !isTooLarge(plan)) this.#path.install(plan)
    return obstacle
  }
}

function isTooLarge({ routes, published, udpTargets }: FastPlan): boolean {
  return (
    routes.length > fastLimits.routes ||
    published.length + udpTargets.length > fastLimits.portMappings
  )
}
