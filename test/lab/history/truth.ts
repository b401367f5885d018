/**
 * The invariant of truth. The test knows every connection that it has dialed. `midonet flows` and the reports list
 * nothing else, and they list a sample of them with the right client, server and verdict, or name a gap.
 */
import type { ContainerSummary, Flow, FlowList } from '../../../api/inspect-view.ts'
import type { Suggestion } from '../../../api/policy.ts'
import type { RunReport } from '../../../api/report.ts'
import { isBridge, networkOf } from './application.ts'
import type { Container } from './containers.ts'
import { lasting } from './lasting.ts'
import type { Machine } from './machine.ts'
import { describe, mayWork, mustWork, type Path, pathsOf } from './paths.ts'
import { ports, type Reached } from './station.ts'
import type { World } from './world.ts'

const limits = {
  /** The allowed and the denied connections of a sample. */
  sample: 12,
  /** Denials are counted and reported once a second. */
  listedMs: 10_000,
  /** After a fault of Docker's API, the agent repeats its listing within a second, or awaits a delayed one. */
  namedMs: 5_000,
} as const

const dnsPort = 53

/** Makes one attempt, which is expected to work or to fail. */
type Dial = (path: Path, isAllowed: boolean) => Promise<Reached | undefined>

const isDialedPort = (port: number) => ports.some(({ number }) => number === port)
const textOf = ({ from, src, to, dst, protocol, port, verdict, cause }: Flow) =>
  `${from} (${src}) -> ${to} (${dst}) ${port}/${protocol} ${verdict} ${cause}`

export class Truth {
  /** The connections that had to be listed, and those for which a gap or an aggregated line was accepted. */
  readonly counts = { listed: 0, gaps: 0 }
  readonly #world: World
  /** The addresses from which the test has dialed. Containers reuse each other's addresses. */
  readonly #clients = new Set<string>()
  #cursor = 0

  constructor(world: World) {
    this.#world = world
  }

  /** Call it for every attempt. */
  noteDialed({ client }: Path): void {
    for (const address of client.container?.addresses ?? [client.address])
      this.#clients.add(address)
  }

  /** Call it for the addresses from which the project of replicas.ts dials. */
  noteSources(addresses: readonly string[] = []): void {
    for (const address of addresses) this.#clients.add(address)
  }

  /** Returns the violations. Call it while the application is settled. */
  async check(dial: Dial): Promise<string[]> {
    const { application, machines } = this.#world
    // A line keeps the name that the agent knew when the connection was made.
    const misnamed = await lasting(limits.namedMs, () => this.#checkNames())
    if (misnamed.length > 0) return misnamed
    // Without a network in common, a packet may not be sent at all.
    const paths = pathsOf(this.#world).filter(({ client, server, published }) => {
      const { network } = published ? server : client
      return network !== undefined && !isBridge(application, network)
    })
    const allowed = this.#sample(paths.filter((path) => mustWork(application, path)))
    const denied = this.#sample(paths.filter((path) => !mayWork([application], path)))
    const readAll = () => Promise.all(machines.map(({ engine }) => engine.get<FlowList>('/flows')))
    const before = await readAll()
    const attempts = await Promise.all(
      [...allowed, ...denied].map(async (path) => {
        const reached = await dial(path, allowed.includes(path))
        reached?.talk?.socket.resetAndDestroy()
        // An allowed connection to a name fails without its lookup, which the recovery has checked.
        return reached || denied.includes(path) ? [{ path, hasPassed: reached !== undefined }] : []
      }),
    )
    let waiting = attempts.flat()
    let lists = before
    const missing = await lasting(limits.listedMs, async () => {
      lists = await readAll()
      const faults = waiting.map(({ path, hasPassed }) => {
        const { host = 0 } = path.client.container ?? path.server.container ?? {}
        return this.#judge(path, hasPassed, before[host], lists[host])
      })
      waiting = waiting.filter((_, at) => faults[at] !== undefined)
      return faults.flatMap((fault) => fault ?? [])
    })
    const invented = lists.flatMap(({ flows }) => flows.filter((flow) => !this.#wasDialed(flow)))
    const ofViews = await Promise.all([
      ...machines.map(checkObservations),
      ...this.#world.containers.map((container) => this.#checkReport(container, attempts.flat())),
    ])
    return [
      ...missing,
      ...invented.map(
        (flow) => `flows lists a connection that the test has not dialed: ${textOf(flow)}`,
      ),
      ...ofViews.flat(),
    ]
  }

  async #checkNames(): Promise<string[]> {
    const { machines, containers } = this.#world
    const listed = await Promise.all(
      machines.map(({ engine }) => engine.get<ContainerSummary[]>('/containers')),
    )
    return containers
      .filter(({ addresses }) => addresses.some((address) => networkOf(address) !== undefined))
      .filter(({ name, host }) => !listed[host]?.some((container) => container.name === name))
      .map(({ name }) => `ps lacks ${name}`)
  }

  #sample(paths: readonly Path[]): readonly Path[] {
    const chosen = Array.from({ length: limits.sample }, () => {
      this.#cursor += 7_919
      return paths[this.#cursor % paths.length] ?? []
    })
    return [...new Set(chosen.flat())]
  }

  #wasDialed({ src, dst, protocol, port, cause }: Flow): boolean {
    if (protocol !== 'tcp' && protocol !== 'udp') return true
    // A host drops the packets from another's new address until it knows that. A UDP reply then looks like a request.
    const isFromUnknownHost = protocol === 'udp' && /^the tunnel source is not/.test(cause ?? '')
    if (isFromUnknownHost && this.#clients.has(dst)) return true
    return port === dnsPort || (isDialedPort(port) && this.#clients.has(src))
  }

  #judge(path: Path, hasPassed: boolean, before?: FlowList, after?: FlowList): string | undefined {
    const { client, server, port, published } = path
    const from = client.container?.name ?? client.address
    const lines = (after?.flows ?? []).filter(
      (flow) =>
        flow.from === from &&
        flow.protocol === port.protocol &&
        flow.port === port.number &&
        (published ? server.container?.addresses.includes(flow.dst) : flow.dst === server.address),
    )
    // The agent's clock may have been set, so only a counter shows that a line is new.
    const isNew = (flow: Flow) =>
      !before?.flows.some((old) => textOf(old) === textOf(flow) && old.packets === flow.packets)
    const isRight = (flow: Flow) =>
      (flow.verdict !== 'refused') === hasPassed && flow.to === (server.container?.name ?? flow.to)
    if (lines.some((flow) => isNew(flow) && isRight(flow))) return void this.counts.listed++
    // A container has 32 individual denials, and the test tries more.
    const isAggregated = (flow: Flow) =>
      flow.src === '' && flow.verdict === 'refused' && (flow.from === from || !!published)
    const hasGap = hasPassed ? after?.isCut : after?.flows.some(isAggregated)
    if (hasGap && !lines.some((flow) => isNew(flow) && !hasPassed && flow.verdict !== 'refused'))
      return void this.counts.gaps++
    const found = lines.map((flow) => `${textOf(flow)}${isNew(flow) ? '' : ' (old)'}`).join('; ')
    return `flows has ${found || 'nothing'} for the ${hasPassed ? 'allowed' : 'denied'} connection from ${describe(path)}`
  }

  async #checkReport(
    container: Container,
    attempts: readonly { path: Path; hasPassed: boolean }[],
  ): Promise<string[]> {
    const { application } = this.#world
    const { engine } = this.#world.machine(container.host)
    if (!(await engine.get<string[]>('/policy/reported')).includes(container.name)) return []
    const report = await engine.get<RunReport>(`/policy/report?container=${container.name}`)
    const lines = report.lines.filter(({ unit }) => unit !== 'lookups')
    const faults = lines
      .filter(({ destination }) => !hasDialedPort(destination))
      .map(({ destination }) => `has ${destination}, which the test has not dialed`)
    const { labels } = application.services.find(({ name }) => name === container.service) ?? {}
    // Only a label puts all networks of a container into its report.
    const isWhole = labels?.egress !== undefined && report.ended === undefined
    for (const { path, hasPassed } of attempts) {
      if (!isWhole || path.client.container !== container) continue
      const suffix = `:${path.port.number}${path.port.protocol === 'udp' ? '/udp' : ''}`
      const isListed = lines.some(
        ({ verdict, destination }) =>
          (verdict !== 'denied') === hasPassed &&
          (destination === '' || destination.endsWith(suffix)),
      )
      // The list of a server on another host denies a connection there.
      const isRemote = (path.server.container ?? container).host !== container.host
      if (!isListed && (hasPassed || !isRemote)) faults.push(`lacks ${describe(path)}`)
    }
    return faults.map((fault) => `the report of ${container.name} ${fault}`)
  }
}

function hasDialedPort(entry: string): boolean {
  // An entry for ICMP can end with the digits of an IPv6 address.
  const port = Number(/:(\d+)(\/udp|\/tcp|\/tls)?$/.exec(entry)?.[1] ?? dnsPort)
  return port === dnsPort || isDialedPort(port)
}

async function checkObservations({ engine }: Machine): Promise<string[]> {
  const faults: string[] = []
  for (const network of await engine.get<string[]>('/policy/observed')) {
    const { services } = await engine.get<Suggestion>(`/policy/suggestion?network=${network}`)
    for (const { name, ingress, egress } of services)
      for (const entry of [...ingress, ...egress])
        if (!hasDialedPort(entry))
          faults.push(`the observation of ${name} has ${entry}, which the test has not dialed`)
  }
  return faults
}
