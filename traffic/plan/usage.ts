/** The use of the entries of each service, on all hosts that run it. */
import { z } from 'zod'
import type { HostQueries } from '../../topology/host-queries.ts'
import { type Direction, directions } from '../../topology/policy/entry.ts'
import type { FlowsFeature } from '../history/feature.ts'
import type { ListUsage } from '../history/usage.ts'
import { keyOf, type Service, type ServiceSources, Services } from './services.ts'

/** The records of the other hosts, by host id and service key. */
export type RemoteUsage = ReadonlyMap<string, ReadonlyMap<string, ListUsage>>

/** The use of a service's entries within a period. */
export interface Use {
  /** False after a gap, or without the record of a host. An entry without a use may then have had one. */
  readonly isComplete: boolean
  /** Returns the Unix time in milliseconds of an entry's last use, which may precede the period. */
  lastMs(direction: Direction, entry: string): number | undefined
  isUnused(direction: Direction, entry: string): boolean
}

const topic = {
  name: 'used-entries',
  query: z.object({ project: z.string().optional() }),
  answer: z.array(
    z.object({
      key: z.string(),
      firstMs: z.number(),
      completeSinceMs: z.number(),
      uses: z.array(
        z.object({ direction: z.enum(directions), entry: z.string(), lastMs: z.number() }),
      ),
    }),
  ),
}

/** The reader of one host. */
export class UsageReader {
  readonly #flows: Pick<FlowsFeature, 'usageOf'>
  /** Asks the other hosts about a project, or about all services. */
  readonly ask: (project?: string) => Promise<RemoteUsage>

  constructor(
    sources: ServiceSources & { readonly queries: HostQueries },
    flows: Pick<FlowsFeature, 'list' | 'usageOf'>,
  ) {
    this.#flows = flows
    const ask = sources.queries.register(topic, async ({ project }) => {
      // This reads the pending traffic.
      await flows.list({ dropped: true })
      return new Services(sources).list(project).flatMap((service) => {
        const usage = this.#local(service)
        return usage === undefined ? [] : { key: keyOf(service), ...usage }
      })
    })
    this.ask = async (project) => {
      const { answers } = await ask({ project })
      return new Map(
        answers.map(({ id, answer }) => [id, new Map(answer.map((one) => [one.key, one]))]),
      )
    }
  }

  /** Returns the use of a service's entries since a Unix time in milliseconds. */
  of(services: Services, service: Service, sinceMs: number, remote: RemoteUsage = new Map()): Use {
    const key = keyOf(service)
    const parts = new Map([...remote].map(([host, records]) => [host, records.get(key)]))
    parts.set(services.sources.hostId, this.#local(service))
    const known = [...parts.values()].filter((part) => part !== undefined)
    const isComplete =
      known.length > 0 &&
      services.endpointsOf(service).every(({ host }) => parts.get(host) !== undefined) &&
      known.every(({ firstMs, completeSinceMs }) => completeSinceMs <= Math.max(firstMs, sinceMs))
    const last = new Map<string, number>()
    for (const { direction, entry, lastMs } of known.flatMap(({ uses }) => uses))
      last.set(`${direction} ${entry}`, Math.max(lastMs, last.get(`${direction} ${entry}`) ?? 0))
    const lastMs = (direction: Direction, entry: string) => last.get(`${direction} ${entry}`)
    const isUnused = (direction: Direction, entry: string) =>
      isComplete && (lastMs(direction, entry) ?? Number.NEGATIVE_INFINITY) < sinceMs
    return { isComplete, lastMs, isUnused }
  }

  /** The record of a service that has never had a policy here starts now. */
  #local(service: Service): ListUsage | undefined {
    const nowMs = Date.now()
    const usage = this.#flows.usageOf(service)
    return usage.firstMs < nowMs ? usage : undefined
  }
}
