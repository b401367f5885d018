/**
 * TCP health checks of pool members. The router periodically sends each member a SYN. A SYN-ACK is a success.
 * The router resets it like any packet to a closed port, so no connection is established. A timeout or a
 * reset is a failure. `maxRetries` consecutive failures make the member inactive, and `minSuccesses` make it
 * active again. The member's filters track the check, so its answer passes them as a reply.
 *
 * Each member is checked by the host that it runs on, because its replies end there. If its location is
 * unknown, the first host checks it.
 */
import { macHigh, macLow } from '../packet/address.ts'
import { addressOf6 } from '../packet/address6.ts'
import { createKey } from '../packet/flow-key.ts'
import { ipDstWord } from '../packet/key-fields.ts'
import { buildSyn } from '../packet/probe.ts'
import { probePorts } from '../simulator/balancer/probe.ts'
import { sourceFor, sourceFor6 } from '../simulator/device/address.ts'
import type {
  Monitored,
  Probe,
  VirtualRouter,
  VirtualRouterPort,
} from '../simulator/device/device.ts'
import { resolveNextHop, resolveNextHop6 } from '../simulator/device/neighbor.ts'
import type { AnyAddress, Tag } from '../simulator/table/tag.ts'
import { Simulation } from '../simulator/walk/simulation.ts'

/** The limits of health checking. */
export const limits = {
  /** The number of members that are probed per tick. The rest wait for the next tick. */
  perTick: 256,
} as const

/** A member's health that differs from the store. */
export interface MemberHealth {
  readonly member: string
  readonly status: 'active' | 'inactive'
}

/** The dependencies of health checks. */
export interface HealthCheckDependencies {
  readonly routers: ReadonlyMap<string, VirtualRouter>
  readonly isFirstHost: () => boolean
  readonly invalidate: (tags: readonly Tag[]) => void
  readonly send: (port: string, frame: Uint8Array) => void
  readonly resolve: (port: VirtualRouterPort, address: AnyAddress) => void
}

/** Schedules and evaluates health checks. */
export class HealthChecks {
  readonly #probes = new Map<string, Probe>()
  readonly #scratch = new Simulation()
  readonly #key = createKey()
  #known: readonly Monitored[] = []
  #sent = 0

  /** The number of monitored members. */
  get size(): number {
    return this.#probes.size
  }

  /** Probes the members that are due. Returns those whose status differs from the store. */
  tick(
    monitored: readonly Monitored[],
    dependencies: HealthCheckDependencies,
    nowMs: number,
  ): MemberHealth[] {
    if (monitored !== this.#known) this.#follow(monitored, dependencies, nowMs)
    const found: MemberHealth[] = []
    let left: number = limits.perTick
    for (const probe of this.#probes.values()) {
      const status = judge(probe, nowMs)
      const { member } = probe.monitored
      if (status !== undefined && status !== member.status && isJudge(probe, status, dependencies))
        found.push({ member: member.id, status })
      if (probe.nextMs <= nowMs && left-- > 0) this.#probe(probe, dependencies, nowMs)
    }
    return found
  }

  #follow(
    monitored: readonly Monitored[],
    { routers }: HealthCheckDependencies,
    nowMs: number,
  ): void {
    this.#known = monitored
    const wanted = new Map(monitored.map((target) => [target.member.id, target]))
    for (const [id, probe] of this.#probes) {
      if (wanted.has(id)) continue
      this.#probes.delete(id)
      routers.get(probe.monitored.router)?.probes?.delete(probe.sourcePort)
    }
    for (const [id, monitored] of wanted) {
      const known = this.#probes.get(id)
      if (known !== undefined) known.monitored = monitored
      else this.#probes.set(id, { ...fresh, monitored, nextMs: nowMs })
    }
  }

  #probe(probe: Probe, dependencies: HealthCheckDependencies, nowMs: number): void {
    const { monitored } = probe
    const { monitor, address } = monitored
    const timeoutMs = monitor.timeoutSeconds * 1000
    probe.nextMs = nowMs + Math.max(monitor.delaySeconds * 1000, timeoutMs)
    const router = dependencies.routers.get(monitored.router)
    const port = router?.adminUp === true ? this.#egress(router, address) : undefined
    if (router === undefined || port === undefined) return
    probe.port = port
    if (!isResponsible(port, address, dependencies.isFirstHost())) return
    probe.deadlineMs = nowMs + timeoutMs
    probe.hasReplied = false
    if (router.probes === undefined) {
      router.probes = new Map()
      // An earlier flow to the router's address may ignore the port, and would take the replies to the host.
      dependencies.invalidate([...router.ports].map(({ tag }) => tag))
    }
    router.probes.delete(probe.sourcePort)
    const { first, last } = probePorts
    probe.sourcePort = first + (this.#sent++ % (last - first + 1))
    router.probes.set(probe.sourcePort, probe)
    const hop =
      typeof address === 'number' ? resolveNextHop(port, address) : resolveNextHop6(port, address)
    const addresses = addressesFor(port, address)
    if (hop === undefined || addresses === undefined) {
      dependencies.resolve(port, address)
      return
    }
    const from = { srcMac: port.mac, srcPort: probe.sourcePort }
    const to = { dstMac: hop.action.dst, dstPort: monitored.member.port }
    const sequence = Math.imul(this.#sent, 64_021) >>> 0
    dependencies.send(port.id, buildSyn({ addresses, ...from, ...to, sequence }))
  }

  /** Returns the port on a member's link. Members behind another router are not checked. */
  #egress(router: VirtualRouter, address: AnyAddress): VirtualRouterPort | undefined {
    this.#scratch.tagCount = 0
    if (typeof address !== 'number') this.#key.set(address, ipDstWord)
    const route =
      typeof address === 'number'
        ? router.routes.lookup(0, address, this.#scratch)
        : router.routes6.lookup(this.#key, this.#scratch)
    return route?.action === 'port' && route.gateway === undefined ? route.port : undefined
  }
}

function addressesFor(port: VirtualRouterPort, member: AnyAddress) {
  if (typeof member === 'number') {
    const own = sourceFor(port, member)
    return own && { src: own.address, dst: member }
  }
  const own = sourceFor6(port, member)
  return own && { src: own.address, dst: addressOf6(member) }
}

const fresh = {
  deadlineMs: Number.POSITIVE_INFINITY,
  sourcePort: 0,
  hasReplied: false,
  failures: 0,
  successes: 0,
  port: undefined,
} as const

/** Evaluates the pending check. Returns the resulting status, or undefined if there is none yet. */
function judge(probe: Probe, nowMs: number): MemberHealth['status'] | undefined {
  if (probe.deadlineMs === Number.POSITIVE_INFINITY) return undefined
  if (!probe.hasReplied && nowMs < probe.deadlineMs) return undefined
  probe.deadlineMs = Number.POSITIVE_INFINITY
  probe.failures = probe.hasReplied ? 0 : probe.failures + 1
  probe.successes = probe.hasReplied ? probe.successes + 1 : 0
  const { member, monitor } = probe.monitored
  const needed = member.status === 'inactive' ? (monitor.minSuccesses ?? 1) : 1
  if (probe.successes >= needed) return 'active'
  return probe.failures >= monitor.maxRetries ? 'inactive' : undefined
}

/** Returns whether to report a status. A timeout is meaningless if the member is now known to be on another host. */
function isJudge(
  probe: Probe,
  status: MemberHealth['status'],
  dependencies: HealthCheckDependencies,
): boolean {
  const { port, monitored } = probe
  if (status === 'active' || port === undefined) return true
  return isResponsible(port, monitored.address, dependencies.isFirstHost())
}

/** Returns whether this host is responsible for checking an address on a port's link. */
function isResponsible(
  port: VirtualRouterPort,
  address: AnyAddress,
  isFirstHost: boolean,
): boolean {
  const bridge = port.peer?.kind === 'bridge' ? port.peer.bridge : undefined
  const [entry, isLearned, isRemote] =
    typeof address === 'number'
      ? [
          bridge?.addresses.get(address | 0),
          port.learned.has(address | 0),
          port.remoteNeighbors.has(address | 0),
        ]
      : [
          bridge?.addresses6.get(address),
          port.ipv6?.learned.get(address),
          port.ipv6?.remoteNeighbors.get(address),
        ]
  const mac = entry?.mac
  const macEntry = mac === undefined ? undefined : bridge?.macs.find(macHigh(mac), macLow(mac))
  const place = bridge === undefined ? port : macEntry?.port
  if (place?.vtep !== undefined) return place.vtep.isProxy
  if (place !== undefined && (place.vport !== 0 || place.bound)) return place.vport !== 0
  return Boolean(isLearned) || (isFirstHost && !isRemote)
}
