/**
 * The DNS forwarder as a feature of the agent. If dockerd gives the proxy's address to all containers, the forwarder
 * answers there for those that are not on a MidoNet network. It applies no policy.
 *
 *   container on a bridge, or on the host's network ─ the host's routing ─ link.ts ─ relay.ts ─ the upstream servers
 *
 * MidoNet's own containers never reach it: their queries go to the proxy, and the host drops the rest.
 */
import type { Core, Feature } from '../../../core/core.ts'
import type { HostEvent } from '../../../datapath/link.ts'
import type { DaemonDns } from '../../../driver/engine/daemon-dns.ts'
import { dockerProblem } from '../../../driver/engine/mirror.ts'
import { dnsForwarderLink } from '../../../gateway/host/nftables.ts'
import type { Problem } from '../../../problems/index.ts'
import type { Findings } from '../../../runtime/health.ts'
import { idle, type Loop } from '../../../runtime/loop.ts'
import { Scope } from '../../../runtime/scope.ts'
import { onEvent, onLinks } from '../../../runtime/trigger.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import type { DnsFeature } from '../feature.ts'
import { findUnreachable, hasInherited, mayHaveStartedBefore } from './containers.ts'
import { ForwarderDemand, forwarderFileOf } from './demand.ts'
import { type ForwarderCore, openForwarder } from './forwarder.ts'
import { findObstacle } from './link.ts'
import { followOmitted } from './omitted.ts'

const retryMs = 1_000

/** The forwarder's key of the status. */
export interface DnsForwarderStatus {
  /**
   * `default` if the forwarder is the first DNS server of dockerd, `pending` if dockerd must restart for that, and
   * `not-first` if another server precedes it. `on` means that dockerd lacks the address, or its settings are unknown.
   */
  readonly state: 'default' | 'pending' | 'not-first' | 'on'
}

type Dependencies = ForwarderCore & Pick<Core, 'settings' | 'containers' | 'engineDns'>

/** Starts the feature. The forwarder answers before this resolves, because Docker starts containers next. */
export async function startDnsForwarder(
  scope: Scope,
  core: Dependencies,
  { servers }: Pick<DnsFeature, 'servers'>,
): Promise<Feature<{ readonly dnsForwarder?: DnsForwarderStatus }>> {
  const control = new Control(scope, core, servers)
  await control.loop.run()
  return { status: () => (control.state ? { dnsForwarder: { state: control.state } } : {}) }
}

/** Starts, repairs and stops the forwarder. */
class Control {
  readonly loop: Loop
  readonly #scope: Scope
  readonly #core: Dependencies
  readonly #servers: DnsFeature['servers']
  readonly #demand: ForwarderDemand
  readonly #findings: Findings
  readonly #checks: Loop
  #daemon: DaemonDns = { servers: [], search: [], isInForce: false }
  #running: { readonly scope: Scope; readonly link: { readonly isIntact: boolean } } | undefined
  #hasNewNetwork = false

  constructor(scope: Scope, core: Dependencies, servers: DnsFeature['servers']) {
    const { docker, engineDns, links, settings } = core
    this.#scope = scope
    this.#core = core
    this.#servers = servers
    this.#demand = new ForwarderDemand(scope, forwarderFileOf(settings))
    this.#findings = scope.findings()
    this.loop = scope.loop({
      name: 'dns-forwarder',
      firstMs: idle,
      triggers: [
        onEvent(docker.events, ({ type, action }) => {
          // The rules need the name of a new bridge, unless it is one of Docker's default names.
          if (type === 'network' && action === 'create') this.#hasNewNetwork = servers.hasForwarder
          return type === 'any' || this.#hasNewNetwork
        }),
        onEvent(docker.updates, (update) => update === 'containers' && servers.hasForwarder),
        // A new dockerd calls the driver before the mirror has reconnected.
        onEvent(engineDns.given, (given) => given.servers.includes(dnsProxyAddress)),
        onLinks(links, (event) => this.#concerns(event)),
      ],
      retry: { firstMs: retryMs, mostMs: retryMs },
      problem: (reason) => ({ code: 'dns-forwarder-failed', reason }),
      pass: () => this.#reconcile(),
    })
    this.#checks = scope.loop({
      name: 'dns-forwarder-checks',
      firstMs: idle,
      problem: dockerProblem,
      pass: () => this.#check(),
    })
    scope.onCheck(() => this.loop.run().then(() => this.#checks.run()))
  }

  get state(): DnsForwarderStatus['state'] | undefined {
    const { servers, isInForce } = this.#daemon
    if (this.#running === undefined) return undefined
    if (this.#isUnknown || !servers.includes(dnsProxyAddress)) return 'on'
    if (servers[0] !== dnsProxyAddress) return 'not-first'
    return isInForce ? 'default' : 'pending'
  }

  /** Whether only the containers show which servers dockerd has. */
  get #isUnknown(): boolean {
    const { failure, isGuessed = false } = this.#daemon
    return this.#core.settings.managedSocket !== undefined || failure !== undefined || isGuessed
  }

  #concerns(event: HostEvent): boolean {
    // A restart of dockerd shows in its links first. It starts containers before it sends events.
    if (!this.#servers.hasForwarder)
      return (
        event.kind === 'link' && /^(docker0$|veth)/.test((event.link ?? event.before)?.name ?? '')
      )
    if (event.kind === 'link') return event.before?.name === dnsForwarderLink
    if (event.kind === 'route') return event.route.interface === dnsForwarderLink
    return event.kind === 'lost' || (event.interface ?? dnsForwarderLink) === dnsForwarderLink
  }

  async #isWanted(): Promise<boolean> {
    const { settings, engineDns } = this.#core
    if (settings.managedSocket === undefined) this.#daemon = engineDns.daemon()
    if (settings.dnsForwarder === 'off') return false
    this.#daemon = { ...this.#daemon, isInForce: this.#demand.follow(this.#daemon) }
    if (settings.dnsForwarder === 'on') return true
    return this.#demand.isNeeded(this.#daemon, (ms) => mayHaveStartedBefore(this.#core, ms))
  }

  async #reconcile(): Promise<void> {
    const isWanted = await this.#isWanted()
    const needsRules = isWanted !== this.#servers.hasForwarder || this.#hasNewNetwork
    this.#servers.hasForwarder = isWanted
    this.#hasNewNetwork = false
    const running = this.#running
    const isDamaged = isWanted && running?.link.isIntact === false
    if (running !== undefined && (!isWanted || isDamaged)) {
      this.#running = undefined
      await running.scope.close()
    }
    if (needsRules) await this.#core.gateway.forwardDns(isWanted)
    if (!isWanted || this.#running !== undefined) return
    const scope = new Scope(this.#scope)
    try {
      this.#running = { scope, link: await openForwarder(scope, this.#core, this.#servers.shared) }
    } catch (error) {
      await scope.close()
      throw error
    }
    // Without the settings of dockerd, the agent must rely on its own.
    const isDeclared = () => this.#isUnknown && this.#core.settings.dnsForwarder === 'on'
    followOmitted(scope, this.#core, () => isDeclared() || this.state === 'default')
    if (isDamaged) this.#scope.health.recordRepair(`${dnsForwarderLink}: created again`)
  }

  async #check(): Promise<number> {
    const problems = this.#servers.hasForwarder ? await this.#checkOn() : await this.#checkOff()
    this.#findings.set(problems)
    return problems.length > 0 ? 5 * retryMs : idle
  }

  async #checkOn(): Promise<readonly Problem[]> {
    if (this.#running === undefined) return []
    const reason = await findObstacle()
    if (reason !== undefined) return [{ code: 'dns-forwarder-failed', reason }]
    const { servers, isInForce } = this.#daemon
    // Containers fall back to the other servers of dockerd.
    const isOnlyServer = this.#isUnknown
      ? await hasInherited(this.#core)
      : isInForce && servers.join() === dnsProxyAddress
    return isOnlyServer ? findUnreachable(this.#core) : []
  }

  async #checkOff(): Promise<readonly Problem[]> {
    const { links } = this.#core
    // The host may run another server at the address.
    if (links.addresses().some(({ cidr }) => cidr.startsWith(`${dnsProxyAddress}/`))) return []
    const isNamed = this.#isUnknown
      ? await hasInherited(this.#core)
      : this.#daemon.servers.includes(dnsProxyAddress)
    return isNamed ? [{ code: 'dns-forwarder-off', server: dnsProxyAddress }] : []
  }
}
