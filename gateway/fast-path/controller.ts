/**
 * The controller of the experimental fast path. The fast path is enabled only while nothing on this host
 * needs to see the packets. When it is disabled, new connections use the host's stack, and the programs stay
 * attached until their last connection ends.
 */

import { type FastPath, type FastPlan, fastLimits } from '../../datapath/fast-path.ts'
import type { Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DesiredState } from '../host/desired.ts'
import { findForeignRule, type Host } from '../host/foreign-rules.ts'
import { servedNetworks } from '../uplink/link.ts'
import { devicesOf, planFastPath } from './plan.ts'

/** The minimum interval for listing firewall rules. The store may change much more often. */
const ruleCheckMs = 2_000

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
  readonly #links: Links
  readonly #store: Reader
  #devices: readonly string[] = []
  #obstacle: string | undefined = 'no network has an uplink yet'
  #foreignRule: string | undefined
  #checkedAtMs = Number.NEGATIVE_INFINITY

  constructor({ path, isWanted }: FastPathParts, links: Links, store: Reader) {
    this.#path = path
    this.#isWanted = isWanted
    this.#links = links
    this.#store = store
    if (!isWanted) path.close()
  }

  /** The status, or undefined if the fast path is off and no longer installed. */
  get status(): FastPathStatus | undefined {
    if (!this.#isWanted && !this.#path.isInstalled) return undefined
    const [obstacle, connections] = [this.#obstacle, this.#path.countConnections()]
    return { devices: obstacle === undefined ? this.#devices : [], obstacle, connections }
  }

  /** Updates the fast path. Never rejects: an error becomes the obstacle, and traffic uses the host's stack. */
  async follow(state: DesiredState, host: Host): Promise<void> {
    if (!this.#isWanted && !this.#path.isInstalled) return
    try {
      if (this.#isWanted && state.uplinks.length > 0) await this.#checkRules(host)
      this.#obstacle = this.#reconcile(state)
    } catch (error) {
      this.#obstacle = errorMessage(error)
    }
    if (this.#obstacle === undefined) this.#path.open()
    else this.#path.close()
  }

  async #checkRules(host: Host): Promise<void> {
    if (performance.now() - this.#checkedAtMs < ruleCheckMs) return
    this.#foreignRule = await findForeignRule(host)
    this.#checkedAtMs = performance.now()
  }

  /** Installs, updates or removes the programs. Returns the reason why new connections cannot use them, if any. */
  #reconcile(state: DesiredState): string | undefined {
    const { routes, hasRules, hasIpsec } = this.#path.readRouting()
    const host = { links: this.#links.list(), addresses: this.#links.addresses(), routes }
    const devices = devicesOf(host).map(({ link }) => link)
    const plan = planFastPath(state, host)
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
          [this.#hasMixedMtus(state), 'networks of one router have different MTUs'],
          [this.#foreignRule !== undefined, this.#foreignRule],
        ] as const
      ).find(([applies]) => applies) ?? []
    this.#devices = devices.map(({ name }) => name)
    const isNeeded =
      obstacle === undefined || (state.uplinks.length > 0 && this.#path.countConnections() > 0)
    // The plan is not updated without a default route, so that connections survive a brief loss of that
    // route.
    const isRouted = routes.some(({ dst }) => dst.prefixLength === 0)
    if (!isNeeded && this.#path.isInstalled) this.#path.remove()
    if (isNeeded && isRouted && !isTooLarge(plan)) this.#path.install(plan)
    return obstacle
  }

  /** Returns whether a router's networks differ in MTU. The host must then send ICMP errors to external senders. */
  #hasMixedMtus({ uplinks }: DesiredState): boolean {
    return uplinks.some(({ id, mtu }) => {
      const router = this.#store.get('uplink', id)?.router ?? ''
      return servedNetworks(this.#store, router).some((network) => network.mtu !== mtu)
    })
  }
}

function isTooLarge({ routes, published, udpTargets }: FastPlan): boolean {
  return (
    routes.length > fastLimits.routes ||
    published.length + udpTargets.length > fastLimits.portMappings
  )
}
