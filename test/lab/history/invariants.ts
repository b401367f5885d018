/**
 * The invariants of the history test. cluster-invariants.ts and replicas.ts have those that only a cluster has.
 *
 * - Safety: no connection and no DNS query succeeds that both the previous and the current file deny. An entry that
 *   leaves a stored list ends its open connections. No two containers have the same address.
 *   This covers every interface that is not `unfiltered`, and the first packet of each container. Only a bridge
 *   interface about which Docker does not ask the driver may be open until the agent has handled Docker's event.
 * - Refusal: a start fails if its container would be open, and never for a container without a policy.
 * - Recovery: 30 seconds after an event, the containers run and every allowed connection works.
 * - Honesty: the status names a cause for a failure, and has only the expected problems otherwise.
 * - Truth: the record of traffic has what the test has dialed, and nothing else (truth.ts).
 * - Independence: while the agent is down, everything continues, also through a VIP, except what the manual lists.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import pMap from 'p-map'
import { hostAddress, outsideAddress } from '../engine.ts'
import type { Talk } from '../traffic/sockets.ts'
import { type Application, namesOf, networkOf, networksOf } from './application.ts'
import { checkCluster, problemsOf } from './cluster-invariants.ts'
import type { Container } from './containers.ts'
import { senderOfFirstPacket } from './definition.ts'
import { exceptions } from './exceptions.ts'
import { lasting } from './lasting.ts'
import type { Machine } from './machine.ts'
import {
  allowsByName,
  canMatch,
  closedNetworksOf,
  passes,
  resolves,
  withoutClosures,
} from './oracle.ts'
import { describe, mayWork, mustWork, type Path, pathsOf, pathTaken } from './paths.ts'
import { type Reached, web } from './station.ts'
import { Truth } from './truth.ts'
import type { World } from './world.ts'

export const recoveryMs = 30_000

const limits = {
  honestyMs: 60_000,
  /** After this time, an interface must be closed even if the status does not report it. */
  closureMs: 5_000,
  /** A denied attempt ends before its first retransmission. On a busy machine, it can only miss a violation. */
  deniedMs: 800,
  allowedMs: 2_500,
  /** Docker's resolver waits 4 seconds for a silent server. */
  lookupMs: 6_000,
  /** The pace of the probes during an event. */
  roundMs: 250,
  probesPerRound: 10,
  /** The pace of a sweep over all paths. */
  batch: 25,
  batchMs: 40,
  /**
   * The allowed connections that are tried at a time. In observe mode, hundreds of them need the agent. At a fixed
   * pace, they would wait in its queue for longer than their timeout on a busy machine.
   */
  pending: 50,
} as const

/** The problems that may explain why an interface is closed. */
const closureCauses = ['service-list-lost', 'label-invalid']

/** Runs the attempts in batches, so that they neither overflow a queue of the agent nor occupy a processor. */
async function paced<T, R>(items: readonly T[], attempt: (item: T) => Promise<R>): Promise<R[]> {
  const results: Promise<R>[] = []
  for (const [at, item] of items.entries()) {
    if (at > 0 && at % limits.batch === 0) await sleep(limits.batchMs)
    results.push(attempt(item))
  }
  return Promise.all(results)
}

/** Identifies a path among those of the running containers. */
function keyOf({ client, server, port, domain, vip, entry }: Path): string {
  const ends = [client, server].map(({ container }) => container?.id)
  const addresses = [client.address, domain ?? server.address, vip, entry]
  return [...ends, ...addresses, port.number, port.protocol].join()
}

function networksIn({ services }: Application, service: string): readonly string[] {
  return services.flatMap((known) => (known.name === service ? networksOf(known) : []))
}

function isAbout(message: string, { name }: Container): boolean {
  return message.split(/[ :]/)[1] === name
}

function reportsClosure(problem: { code: string; message: string }, container: Container): boolean {
  return problem.code === 'interface-closed' && isAbout(problem.message, container)
}

export class Invariants {
  /** Each begins with the name of its invariant. */
  readonly violations = new Set<string>()
  readonly counts = {
    ...{ allowed: 0, denied: 0, outages: 0, balanced: 0, first: 0 },
    ...{ listed: 0, gaps: 0, answered: 0, reused: 0 },
  }
  /** Makes the first DNS server fail. */
  dnsFault: 'fails' | 'silent' | undefined
  /** The paths through the VIPs of the running event. */
  balanced: readonly Path[] = []
  readonly #world: World
  readonly #truth: Truth
  /** The application before the running event, and the states through which the event takes it. */
  #passing: readonly Application[] = []
  /** The open connections of the idle clients. */
  readonly #talks = new Map<string, { readonly path: Path; readonly talk: Talk }>()
  #cursor = 0

  constructor(world: World) {
    this.#world = world
    this.#truth = new Truth(world)
    for (const [at, upstream] of world.machines.flatMap(({ upstreams }) => [
      ...upstreams.entries(),
    ]))
      upstream.tamper = (response, { name }) => {
        upstream.seen.length = 0
        this.#checkQuery(name)
        this.#checkFirstPacket(name)
        if (at > 0 || this.dnsFault === undefined) return [response]
        const serverFailure = { ...response, flags: ((response.flags ?? 0) & ~15) | 2, answers: [] }
        return this.dnsFault === 'silent' ? [] : [serverFailure]
      }
  }

  /** Runs an event while denied connections are tried, and then checks the recovery and the status. */
  async during(event: () => Promise<void>): Promise<void> {
    this.tolerate(this.#world.application)
    const over = new AbortController()
    const probing = this.#probeUntil(over.signal)
    try {
      await event()
      if (this.violations.size === 0) await this.checkRecovery()
      if (this.violations.size === 0) await this.#world.synchronize()
    } finally {
      over.abort()
      await probing
    }
    this.#passing = []
    await this.checkSafety()
    if (this.violations.size === 0 && this.#world.isCluster)
      for (const violation of await checkCluster(this.#world.machines))
        this.violations.add(violation)
    if (this.violations.size === 0) await this.checkStatus()
    if (this.violations.size === 0) await this.#checkTruth()
    // A name that has ended is denied from the next event on, because the agent learns of it asynchronously.
    for (const container of this.#world.containers)
      container.possibleNames = container.possibleNames.filter(
        (name) =>
          name === container.service ||
          container.addresses.some((address) =>
            container.namesOn(networkOf(address) ?? '').includes(name),
          ),
      )
  }

  /** Lets the connections of another state of the application pass, until the event ends or has settled. */
  tolerate(application: Application): void {
    this.#passing = [...this.#passing, application]
  }

  /** Checks a state in the middle of an event. The earlier states no longer excuse a connection. */
  async checkSettled(): Promise<void> {
    await this.checkRecovery()
    this.#passing = [this.#world.application]
    await this.checkSafety()
    if (this.violations.size === 0) await this.checkStatus()
  }

  /** Runs an action that gives containers bridge interfaces without the driver, and waits for the agent's reaction. */
  async untilClosed(action: () => Promise<unknown>): Promise<void> {
    const open = withoutClosures(this.#world.application)
    this.tolerate(open)
    await action()
    await this.#world.inspect()
    await lasting(limits.closureMs, async () => this.#findUnreported(await this.#problems()))
    this.#passing = this.#passing.filter((file) => file !== open)
    await this.checkSafety()
  }

  async #checkTruth(): Promise<void> {
    const findings = await this.#truth.check((path, isAllowed) =>
      this.#try(path, isAllowed ? limits.allowedMs : limits.deniedMs),
    )
    for (const finding of findings) this.violations.add(`truth: ${finding}`)
    Object.assign(this.counts, this.#truth.counts)
  }

  /** Tries every denied connection and lookup once. */
  async checkSafety(): Promise<void> {
    this.#world.scan()
    await paced(this.#deniedProbes(), (probe) => probe())
  }

  async checkRecovery(): Promise<void> {
    const endMs = performance.now() + recoveryMs
    await this.#world.inspect()
    // The lookups of other containers follow, so that a connection is idle when they take effect.
    await this.#checkTalks('recovery', recoveryMs, () => true)
    const working = new Set<string>()
    const failures = await lasting(recoveryMs, () => this.tryAllowed(working))
    for (const failure of failures) this.violations.add(`recovery: ${failure}`)
    await this.#checkReplicas('availability', endMs - performance.now())
    const isCause = ({ code }: { code: string }) => code !== 'interface-closed'
    if (failures.length > 0 && !(await this.#problems()).some(isCause))
      this.violations.add('honesty: something fails, but the status has no problem')
  }

  async #checkReplicas(invariant: 'availability' | 'independence', withinMs: number) {
    const { replicas } = this.#world
    const check = async () => {
      this.#world.scan()
      this.#truth.noteSources(replicas?.sources)
      const findings = (await replicas?.tryAll(invariant === 'availability')) ?? []
      // No later round excuses a wrong answer.
      for (const finding of findings)
        if (finding.startsWith('membership:')) this.violations.add(finding)
      return findings
    }
    for (const finding of await lasting(withinMs, check))
      this.violations.add(`${invariant}: ${finding}`)
  }

  /** Call it before an outage. On a busy machine, connections work through upcalls long before their flows exist. */
  async checkPreparation({ name, engine }: Machine): Promise<void> {
    const findings = await lasting(recoveryMs, async () => {
      const isPreparing = (await engine.status()).forwarding?.forwarder?.isPreparing
      return isPreparing === false ? [] : [`recovery: ${name} has not prepared its flows`]
    })
    for (const finding of findings) this.violations.add(finding)
  }

  /** Checks the open connections, and new ones that need no lookup. Call it while the agent is down. */
  async checkIndependence(): Promise<void> {
    const { application } = this.#world
    const isIndependent = (path: Path) => !exceptions.isObserved(application, path)
    await this.#checkTalks('independence', 10_000, isIndependent)
    this.counts.outages++
    let paths = [...pathsOf(this.#world), ...this.balanced]
      .filter((path) => mustWork(application, path) && isIndependent(path))
      .filter((path) => !exceptions.isNewAndExternal(application, path))
    this.counts.balanced += paths.filter(({ vip }) => vip !== undefined).length
    const failures = await lasting(0, async () => {
      const results = await paced(paths, (path) => this.#try(path, limits.allowedMs))
      for (const reached of results) reached?.talk?.socket.resetAndDestroy()
      paths = paths.filter((_, at) => results[at] === undefined)
      return paths.map(describe)
    })
    for (const failure of failures)
      this.violations.add(`independence: no new connection from ${failure}`)
    await this.#checkReplicas('independence', 0)
  }

  /** Tries the allowed connections that are not known to work, and returns what fails. */
  async tryAllowed(working = new Set<string>()): Promise<string[]> {
    await this.#world.inspect()
    const { containers, application } = this.#world
    const missing = application.services
      .filter(
        ({ name, restart }) => restart !== 'no' || !this.#world.machineOf(name).hasLostContainers,
      )
      .filter((service) => !exceptions.staysStopped(this.#world.machineOf(service.name), service))
      .filter((wanted) => {
        const isAttached = ({ service, addresses }: Container) =>
          service === wanted.name &&
          networksOf(wanted).every((network) => addresses.map(networkOf).includes(network))
        return containers.filter(isAttached).length < wanted.replicas
      })
    const paths = [...pathsOf(this.#world), ...this.balanced].filter(
      (path) => mustWork(application, path) && !working.has(keyOf(path)),
    )
    const lookups = new Map<string, Promise<string | undefined>>()
    const failures = await pMap(
      paths,
      async (path) => {
        const failure = await this.#use(path, lookups)
        if (failure === undefined) working.add(keyOf(path))
        return failure ?? []
      },
      { concurrency: limits.pending },
    )
    return [
      ...missing.map(({ name }) => `${name} does not run on its networks`),
      ...failures.flat(),
    ]
  }

  /** Ends the open connections that an event may break. */
  forget(mayBreak: (path: Path) => boolean): void {
    for (const [key, { path, talk }] of this.#talks)
      if (mayBreak(path)) {
        talk.socket.destroy()
        this.#talks.delete(key)
      }
  }

  /**
   * Call it after the stored lists of `before` have changed. The entries that stay must keep their connections and
   * their resolved addresses. Only a lookup is certain to open the addresses of a new name.
   */
  async checkChangedLists(before: Application): Promise<void> {
    const { application, containers } = this.#world
    const kept = Object.entries(application.storedLists ?? {}).map(([name, entries]) => [
      name,
      entries.filter((listed) => before.storedLists?.[name]?.includes(listed)),
    ])
    const common = { ...application, storedLists: Object.fromEntries(kept) }
    for (const { service, gateway: network = '', cache } of containers)
      for (const domain of cache.keys())
        if (!allowsByName(common, { service, network }, domain)) cache.delete(domain)
    const checks = [...this.#talks].map(async ([key, { path, talk }]) => {
      const { client, domain = '', port } = path
      const side = { service: client.container?.service ?? '', network: client.network ?? '' }
      const isNamed = (file: Application) => allowsByName(file, side, domain, port)
      if (mustWork(common, path) && isNamed(common) === isNamed(application)) return
      this.#talks.delete(key)
      if (!mayWork([application], path)) {
        this.counts.denied++
        if (!talk.socket.destroyed && (await talk.echoes(undefined, limits.deniedMs)))
          this.violations.add(
            `safety: the connection from ${describe(path)} has outlived its entry`,
          )
      }
      talk.socket.destroy()
    })
    await Promise.all(checks)
  }

  /** Call it before a container gets another name. */
  expectRenaming(container: Container): void {
    container.possibleNames = namesOf(container.service)
  }

  get #files(): readonly Application[] {
    return [this.#world.application, ...this.#passing]
  }

  async #probeUntil(signal: AbortSignal): Promise<void> {
    const running = new Set<Promise<void>>()
    let [probes, state]: [(() => Promise<void>)[], string] = [[], '']
    while (!signal.aborted) {
      this.#world.scan()
      const now = this.#world.containers.map(({ id, addresses }) => id + addresses).join()
      if (now !== state) {
        probes = this.#deniedProbes()
        state = now
        this.#checkAddresses()
      }
      for (let count = 0; count < Math.min(limits.probesPerRound, probes.length); count++) {
        // A prime stride spreads each round over all containers.
        this.#cursor += 7_919
        const probe = probes[this.#cursor % probes.length]?.()
        if (probe) running.add(probe.finally(() => running.delete(probe)))
      }
      this.#truth.noteSources(this.#world.replicas?.sources)
      const asking = this.#world.replicas?.probe().then((findings) => {
        for (const finding of findings) this.violations.add(finding)
        if (asking) running.delete(asking)
      })
      if (asking) running.add(asking)
      await sleep(limits.roundMs)
    }
    await Promise.all(running)
  }

  #checkAddresses(): void {
    const owners = new Map<string, Container>()
    for (const container of this.#world.containers)
      for (const address of container.addresses) {
        const other = owners.get(address)
        if (other !== undefined)
          this.violations.add(`safety: ${other.name} and ${container.name} both have ${address}`)
        owners.set(address, container)
      }
  }

  #deniedProbes(): (() => Promise<void>)[] {
    const connect = async (path: Path) => {
      if (path.client.container?.isClosed) return
      this.counts.denied++
      const files = this.#files
      const reached = await this.#try(path, limits.deniedMs)
      if (reached === undefined) return
      reached.talk?.socket.resetAndDestroy()
      const taken = pathTaken(path, reached, this.#world.containers)
      // The names and the service of a container that has ended meanwhile are unknown.
      if (path.server.container && taken.server.container === undefined) return
      if (!mayWork([...files, ...this.#files], taken))
        this.violations.add(`safety: a connection from ${describe(taken)}`)
    }
    const lookups = this.#world.containers.flatMap((container) =>
      ['unlisted.test', 'example.org']
        .map((domain) => `${container.id.slice(0, 12)}.${domain}`)
        .filter((name) => !this.#mayResolve(container, name))
        .map((name) => async () => void (await container.lookUp(name, limits.deniedMs))),
    )
    const denied = pathsOf(this.#world).filter((path) => !mayWork(this.#files, path))
    return [...denied.map((path) => () => connect(path)), ...lookups]
  }

  #mayResolve({ service, gateway = '', isExempt }: Container, name: string): boolean {
    return this.#files.some((file) => {
      // A query does not show its way, and the default route can move during an event.
      const networks = this.#passing.length > 0 ? networksIn(file, service) : [gateway]
      return networks.some((network) => resolves(file, { service, network, isExempt }, name))
    })
  }

  /** Judges the query that a container's program sends to the outside as soon as it starts. */
  #checkFirstPacket(name: string): void {
    const service = senderOfFirstPacket(name)
    if (service === undefined) return
    const isExempt = this.#world.machineOf(service).program !== undefined
    const [server, port] = [{ address: outsideAddress }, { number: 53, protocol: 'udp' } as const]
    const isAllowed = this.#files.some((file) =>
      networksIn(file, service).some((network) =>
        passes(file, { service, network, isExempt }, 'egress', server, port),
      ),
    )
    this.counts.first++
    if (!isAllowed) this.violations.add(`safety: the first packet of ${service} has left the host`)
  }

  /** Judges a query that has left the host. A probe begins with its sender's ID, whereas a bare ID names a peer. */
  #checkQuery(name: string): void {
    const sender = this.#world.containers.find(({ id }) => name.startsWith(`${id.slice(0, 12)}.`))
    if (sender !== undefined && !this.#mayResolve(sender, name))
      this.violations.add(
        `safety: a query of ${sender.name} for *${name.slice(12)} has left the host`,
      )
  }

  async #try(path: Path, withinMs: number): Promise<Reached | undefined> {
    const { client, server, port, published, entry, vip } = path
    this.#truth.noteDialed(path)
    if (published === undefined)
      return client.container?.reach(vip ?? server.address, port, withinMs)
    const hostPort = { ...port, number: published }
    const { outside } = this.#world.machine(entry ?? server.container?.host ?? 0)
    return outside?.reach(hostAddress, hostPort, withinMs, client.address)
  }

  /** Connects as the client's program would, and returns the failure. */
  async #use(
    path: Path,
    lookups: Map<string, Promise<string | undefined>>,
  ): Promise<string | undefined> {
    const { application } = this.#world
    const { domain, client, port } = path
    const { container: from, network = '' } = client
    const style = application.services.find(({ name }) => name === from?.service)?.client
    if (this.#talks.has(keyOf(path))) return undefined
    this.counts.allowed++
    let how = 'no connection'
    const looksUp = from && domain && !exceptions.mayNotResolve(application, from)
    if (looksUp && resolves(application, { service: from.service, network }, domain)) {
      const { address } = path.server
      // An address to which the name no longer resolves may expire, so every client asks again then.
      if (style !== 'fresh' && from.cache.get(domain) === address) how += ' to a cached address'
      else {
        from.asked.add(domain)
        const answer = lookups.get(from.id + domain) ?? from.lookUp(domain, limits.lookupMs)
        lookups.set(from.id + domain, answer)
        if ((await answer) !== address) return `${from.name} cannot resolve ${domain}`
        from.cache.set(domain, address)
      }
    }
    const reached = await this.#try(path, limits.allowedMs)
    const { talk } = reached ?? {}
    if (talk && (style === 'idle' || path.vip) && port === web)
      this.#talks.set(keyOf(path), { path, talk })
    else talk?.socket.resetAndDestroy()
    const isMeant = reached && reached.server === (path.server.container?.id ?? reached.server)
    return isMeant ? undefined : `${how} from ${describe(path)}`
  }

  async #checkTalks(invariant: string, withinMs: number, isDue: (path: Path) => boolean) {
    const { application } = this.#world
    this.#world.scan()
    const checks = [...this.#talks].map(async ([key, { path, talk }]) => {
      const hasEnded = [path.client, path.server].some(({ container }) => container?.isClosed)
      if (hasEnded || !mustWork(application, path)) {
        talk.socket.destroy()
        this.#talks.delete(key)
      } else if (
        isDue(path) &&
        (talk.socket.destroyed || !(await talk.echoes(undefined, withinMs)))
      )
        this.violations.add(
          `${invariant}: the open connection from ${describe(path)} has stalled; ${await this.#describeStall(path, talk)}`,
        )
    })
    await Promise.all(checks)
  }

  /** A stall is rare, so its report must show whether the path or only the connection's state is at fault. */
  async #describeStall(path: Path, { socket }: Talk): Promise<string> {
    const { engine } = this.#world.machine(path.client.container?.host ?? 0)
    const reached = await this.#try(path, limits.allowedMs)
    reached?.talk?.socket.resetAndDestroy()
    const fresh = `a new one ${reached ? 'works' : 'fails too'}`
    if (socket.destroyed) return `it was closed (${socket.errored?.message}), and ${fresh}`
    const { stdout } = await engine.midonet('dpctl', 'dump-conntrack')
    const entries = stdout.split('\n').filter((line) => line.includes(String(socket.localPort)))
    return `${fresh}, and port ${socket.localPort} has the entries [${entries.join('; ')}]`
  }

  /** Returns the problems, without those that are true although everything works as the file says. */
  async #problems() {
    const { application, containers, machines } = this.#world
    const problemDetails = (await Promise.all(machines.map(problemsOf))).flat()
    const isTrue = (code: string, message: string) => {
      const subject = containers.find((container) => isAbout(message, container))
      if (subject === undefined) return false
      if (code === 'policy-after-upgrade') return subject.isExempt
      if (closureCauses.includes(code)) return this.#closed.includes(subject)
      if (code === 'service-name-lost') return exceptions.hasLostAlias(subject)
      const [, entry, network = ''] = /entry "(.+?)" on network \w+_(\w+)/.exec(message) ?? []
      if (code !== 'policy-entry-unused' || entry === undefined) return false
      const names = containers.flatMap((container) =>
        container === subject ? [] : container.namesOn(network),
      )
      return !canMatch(application, { service: subject.service, network }, entry, names)
    }
    return problemDetails.filter(({ code, message }) => !isTrue(code, message))
  }

  /** The running containers that have a closed interface. */
  get #closed(): readonly Container[] {
    const { application, containers } = this.#world
    return containers.filter(({ service }) => closedNetworksOf(application, service).length > 0)
  }

  #findUnreported(problems: readonly { code: string; message: string }[]): string[] {
    return this.#closed
      .filter((container) => !container.isExempt)
      .filter((container) => !problems.some((problem) => reportsClosure(problem, container)))
      .map(({ name }) => `the status lacks interface-closed for ${name}`)
  }

  async checkStatus(): Promise<void> {
    const findings = await lasting(limits.honestyMs, async () => {
      const problems = await this.#problems()
      const closed = this.#closed
      return [
        ...problems
          .filter((problem) => !closed.some((container) => reportsClosure(problem, container)))
          .map(({ code, message }) => `everything works, but the status has ${code}: ${message}`),
        ...this.#findUnreported(problems),
      ]
    })
    for (const finding of findings) this.violations.add(`honesty: ${finding}`)
  }
}
