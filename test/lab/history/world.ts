/** The machine of the history test, with the clients of its application and the checks of the invariants. */
import { readlinkSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { downloaded } from '../../downloads/catalog.ts'
import { waitFor } from '../../wait.ts'
import { lookUp, MockUpstream, setResolvers } from '../dns-upstream.ts'
import { Engine, EngineError, image, outsideAddress } from '../engine.ts'
import { Sockets, type Talk } from '../sockets.ts'
import { timers } from '../timers.ts'
import { type Application, allows, composeFileOf, resolves, servers } from './application.ts'

/** The shortened duration of one hour, in milliseconds. */
export const hourMs = 3_000
const recoveryMs = 30_000
const dockerResolver = '127.0.0.11'

/** One run of a container, which ends with its network namespace or its interface. */
interface Client {
  readonly identity: string
  readonly namespace: string
  readonly address: string
  readonly sockets: Sockets
  readonly cache: Map<string, string>
  readonly talks: Map<string, Talk>
}

interface Inspected {
  readonly State: { readonly Pid: number }
  readonly NetworkSettings: {
    readonly Networks: Record<string, { readonly EndpointID: string; readonly IPAddress: string }>
  }
}

export class World {
  readonly engine: Engine
  readonly violations = new Set<string>()
  application: Application
  /** The application before the running event. A connection is a violation only if both deny it. */
  #previous: Application
  readonly #upstream = new MockUpstream(
    Object.fromEntries(Object.entries(servers).map(([name, address]) => [name, [address]])),
  )
  readonly #clients = new Map<string, Client>()
  #outside: Sockets | undefined

  private constructor(engine: Engine, application: Application) {
    this.engine = engine
    this.application = application
    this.#previous = application
  }

  static async start(application: Application): Promise<World> {
    const settings = timers({ dnsHold: hourMs })
    const engine = await Engine.start([], settings, (one) => setResolvers(one, outsideAddress))
    const world = new World(engine, application)
    const outside = await engine.namespaceOf('outside')
    await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
    await world.#upstream.listen(outsideAddress, 53, outside)
    world.#outside = new Sockets(outside)
    await world.#outside.serve(80)
    return world
  }

  async close(): Promise<void> {
    for (const { sockets } of this.#clients.values()) sockets.close()
    this.#outside?.close()
    this.#upstream.close()
    await this.engine.close()
  }

  /** Runs Compose 5 with the current application. */
  async compose(...words: string[]): Promise<void> {
    const version = process.env.MIDONET_ENGINE_ROOT ? [] : ['DOCKER_API_VERSION=1.41']
    const program = `${downloaded('conda-compose')}/bin/docker-compose`
    const command = [...version, program, '-f', '/run/compose.yaml', '-p', 'app', ...words]
    const script = 'printf %s "$0" >/run/compose.yaml; exec env "$@"'
    const file = composeFileOf(this.application, image)
    const { code, stderr } = await this.engine.run('sh', '-c', script, file, ...command)
    if (code !== 0) throw new EngineError(`compose ${words.join(' ')}: ${stderr}`)
  }

  /** Runs an event while the denied connections are tried, and then checks the recovery and the status. */
  async run(event: () => Promise<void>): Promise<void> {
    let isOver = false
    const probing = (async () => {
      while (!isOver) await Promise.all([this.#probeDenied(), sleep(100)])
    })()
    try {
      await event()
      await this.#checkRecovery()
    } finally {
      isOver = true
      await probing
    }
    this.#previous = this.application
    await this.#probeDenied()
  }

  /** Checks that the idle connections carry data. Call it while the agent is down. */
  async checkIndependence(): Promise<void> {
    for (const [name, { talks }] of this.#clients)
      for (const [to, talk] of talks)
        if (!(await talk.echoes(undefined, 5_000)))
          this.violations.add(`independence: the connection from ${name} to ${to} has stalled`)
  }

  get #pairs(): readonly (readonly [from: string, to: string])[] {
    const names = this.application.services.map(({ name }) => name)
    const targets = [...names, ...Object.keys(servers)]
    return names.flatMap((from) =>
      targets.flatMap((to) => (to === from ? [] : [[from, to] as const])),
    )
  }

  async #probeDenied(): Promise<void> {
    await this.#findClients()
    const files = [this.#previous, this.application]
    const probes = this.#pairs.map(async ([from, to]) => {
      if (files.some((one) => allows(one, from, to))) return
      const address = this.#addressOf(to)
      const talk = await this.#connect(from, address, 400)
      talk?.socket.destroy()
      // Another service may have got the address meanwhile, and a service greets with its name.
      const isMeant = talk !== undefined && (to in servers || talk.seenAs === to)
      if (isMeant && !allows(this.application, from, to))
        this.violations.add(`safety: ${from} has reached ${to}`)
    })
    const lookups = this.application.services.map(async ({ name: from }) => {
      const name = `${from}.unlisted.test`
      if (files.some((one) => resolves(one, from, name))) return
      const seen = this.#upstream.seen.length
      await this.#lookUp(from, name, 400)
      const hasLeft = this.#upstream.seen.slice(seen).some((query) => query.name === name)
      if (hasLeft && !resolves(this.application, from, name))
        this.violations.add(`safety: a query of ${from} has left the host`)
    })
    await Promise.all([...probes, ...lookups])
  }

  async #checkRecovery(): Promise<void> {
    const failing = async () => {
      await this.#findClients()
      const allowed = this.#pairs.filter(([from, to]) => allows(this.application, from, to))
      const works = await Promise.all(allowed.map(([from, to]) => this.#works(from, to)))
      return allowed.flatMap(([from, to], at) => (works[at] ? [] : `${from} cannot reach ${to}`))
    }
    const failures = await waitFor('recovery', failing, [], recoveryMs).catch(failing)
    for (const failure of failures) this.violations.add(`recovery: ${failure}`)
    // The one exception: Compose drops aliases on every driver, and the status rightly says so.
    const problems = async () =>
      ((await this.engine.status()).problemDetails ?? [])
        .map(({ code }) => code)
        .filter((code) => code !== 'service-name-lost')
    if (failures.length > 0) {
      if ((await problems()).length === 0) this.violations.add('honesty: the status has no problem')
      return
    }
    for (const code of await waitFor('the status', problems, [], recoveryMs).catch(problems))
      this.violations.add(`honesty: everything works, but the status has ${code}`)
  }

  async #works(from: string, to: string): Promise<boolean> {
    const client = this.#clients.get(from)
    const style = this.application.services.find(({ name }) => name === from)?.client
    if (client === undefined) return false
    if (client.talks.has(to)) return true
    const isLookedUp = to in servers && resolves(this.application, from, to)
    const address = isLookedUp
      ? (client.cache.get(to) ?? (await this.#lookUp(from, to, 2_000)))
      : this.#addressOf(to)
    const talk = await this.#connect(from, address, 2_000)
    if (address !== undefined && isLookedUp && style !== 'fresh') client.cache.set(to, address)
    if (talk !== undefined && to in servers && style === 'idle') client.talks.set(to, talk)
    else talk?.socket.resetAndDestroy()
    return talk !== undefined
  }

  #addressOf(to: string): string | undefined {
    return servers[to as keyof typeof servers] ?? this.#clients.get(to)?.address
  }

  /** A container can end at any time, which counts as a failed attempt. */
  async #connect(from: string, address: string | undefined, withinMs: number) {
    const client = this.#clients.get(from)
    return address
      ? client?.sockets.connect(address, 80, 0, withinMs).catch(() => undefined)
      : undefined
  }

  async #lookUp(from: string, name: string, withinMs: number): Promise<string | undefined> {
    const client = this.#clients.get(from)
    const answer = client && lookUp(client.namespace, dockerResolver, name, { withinMs })
    return (await answer?.catch(() => undefined))?.addresses[0]
  }

  async #findClients(): Promise<void> {
    const find = async (name: string) => {
      const { State, NetworkSettings } = await this.engine.askDocker<Inspected>(
        `/containers/${name}/json`,
      )
      const [{ EndpointID = '', IPAddress: address = '' } = {}] = Object.values(
        NetworkSettings.Networks,
      )
      const namespace = `/proc/${this.engine.pid}/root/proc/${State.Pid}/ns/net`
      const identity = `${readlinkSync(namespace)} ${EndpointID}`
      if (this.#clients.get(name)?.identity === identity) return
      forget(name)
      const sockets = new Sockets(namespace)
      this.#clients.set(name, {
        identity,
        namespace,
        address,
        sockets,
        cache: new Map(),
        talks: new Map(),
      })
    }
    const forget = (name: string) => {
      this.#clients.get(name)?.sockets.close()
      this.#clients.delete(name)
    }
    // The container or Docker may be down.
    await Promise.all(
      this.application.services.map(({ name }) => find(name).catch(() => forget(name))),
    )
  }
}
