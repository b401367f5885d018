/** The probes of tunnels that a command asks for: those of this host, and those between the other hosts. */
import { z } from 'zod'
import type { Core } from '../core/core.ts'
import { isWorkerDown } from '../core/worker/down.ts'
import type { PathStatus } from '../forwarder/path-probe.ts'
import type { Problem } from '../problems/index.ts'
import { type Lifetime, poll } from '../runtime/wait.ts'
import { hostNamer } from '../topology/host-name.ts'
import type { Ask } from '../topology/host-queries.ts'
import { tunnelRemedy, zoneBetween } from './tunnels.ts'

const limits = {
  /** A probe of a tunnel that delivers nothing gives up after 3.5 s. */
  probe: { everyMs: 20, withinMs: 4_500 },
  /** The number of tunnels that get a problem of their own. */
  problems: 20,
} as const

type Dependencies = Pick<Core, 'store' | 'hostId' | 'forwarding' | 'queries'>

/** Returns the results of the last probes. A worker that does not run has none. */
export async function readPaths(forwarding: Core['forwarding']): Promise<readonly PathStatus[]> {
  return (await forwarding.status()).forwarder?.paths ?? []
}

/** Probes the tunnels, and waits for the results for some hosts, or else for all. @throws ForwardingError */
export async function probePaths(
  lifetime: Lifetime,
  forwarding: Core['forwarding'],
  hosts?: readonly string[],
): Promise<readonly PathStatus[]> {
  await forwarding.call('probePaths')
  const isAwaited = ({ host, isPending }: PathStatus) =>
    isPending && hosts?.includes(host) !== false
  await poll(lifetime, limits.probe, async () => !(await readPaths(forwarding)).some(isAwaited))
  return readPaths(forwarding)
}

/** The state of the tunnels between the other hosts, as of the last probes. */
export class TunnelSurvey {
  readonly #lifetime: Lifetime
  readonly #dependencies: Dependencies
  readonly #ask: Ask<Record<string, never>, readonly string[]>
  /** Pairs of host ids. */
  #down: readonly (readonly [string, string])[] = []
  /** The names of the hosts between which no agent has probed. */
  unchecked: readonly string[] = []

  constructor(lifetime: Lifetime, dependencies: Dependencies) {
    const { store, hostId, forwarding, queries } = dependencies
    this.#lifetime = lifetime
    this.#dependencies = dependencies
    const topic = { name: 'tunnels', query: z.object({}), answer: z.array(z.string()) }
    this.#ask = queries.register(topic, async () => {
      const silent = (await probePaths(lifetime, forwarding)).filter(({ isSilent }) => isSilent)
      const apart = store.list('hostAlive').filter(({ id }) => !zoneBetween(store, hostId, id))
      return [...silent.map(({ host }) => host), ...apart.map(({ id }) => id)]
    })
  }

  get problems(): readonly Problem[] {
    const { store } = this.#dependencies
    return this.#current.slice(0, limits.problems).map((ends) => ({
      code: 'cluster-tunnel-down',
      hosts: ends.map(hostNamer(store)).sort(),
      remedy: tunnelRemedy(zoneBetween(store, ...ends)),
    }))
  }

  /** Returns the names of the hosts that another host does not reach. */
  unreachableFrom(host: string): readonly string[] {
    const ends = this.#current.filter((pair) => pair.includes(host)).flat()
    return ends.filter((id) => id !== host).map(hostNamer(this.#dependencies.store))
  }

  /** Probes the tunnels of this host. A worker that does not run is a problem of its own. */
  async probeOwn(): Promise<void> {
    await probePaths(this.#lifetime, this.#dependencies.forwarding).catch((error) => {
      if (!isWorkerDown(error)) throw error
    })
  }

  /** Lets the other hosts probe their tunnels. */
  async probeOthers(): Promise<void> {
    const { store, hostId } = this.#dependencies
    const { answers = [], missing = [] } =
      store.list('hostAlive').length > 2 ? await this.#ask({}) : {}
    const pairs = answers.flatMap(({ id, answer }) =>
      answer
        .filter((other) => other !== hostId && other !== id)
        .map((other) => (id < other ? ([id, other] as const) : ([other, id] as const))),
    )
    this.#down = [...new Map(pairs.map((pair) => [pair.join(), pair])).values()]
    // A probe needs both directions, so the answer of one end is enough.
    const silent = missing.filter(({ id }) => store.get('hostAlive', id) !== undefined)
    this.unchecked = silent.length > 1 ? silent.map(({ host }) => host) : []
  }

  /** Probes again while a tunnel is known to be down, so that its problem ends. */
  async recheck(): Promise<void> {
    if (this.#down.length > 0) await this.probeOthers()
  }

  /** An agent that is down is a problem of its own. */
  get #current(): readonly (readonly [string, string])[] {
    const { store } = this.#dependencies
    return this.#down.filter((ends) => ends.every((id) => store.get('hostAlive', id) !== undefined))
  }
}
