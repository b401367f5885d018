/** `midonet flows --all`. Each host applies the filter itself, so that busy containers cannot hide the wanted lines. */
import { z } from 'zod'
import type { FlowFilter } from '../../api/diagnostics.ts'
import type { FlowGap, FlowList } from '../../api/inspect-view.ts'
import { requests } from '../../api/request.ts'
import type { Core } from '../../core/core.ts'
import { groupBy } from '../../topology/group-by.ts'
import { hostNamer } from '../../topology/host-name.ts'
import { flowGapSchema, flowSchema } from '../../topology/schema/report.ts'
import { otherHostsOf } from '../other-hosts.ts'
import { connectionOf, isMoreDecisive } from './list.ts'
import { firstLines, repeatsNames } from './server-names.ts'

/** The number of allowed lines, and of denied lines, that a host sends. */
export const linesMax = 1_000

type List = (filter: FlowFilter) => Promise<FlowList>
type Line = FlowList['flows'][number] & { readonly host: string }

const topic = {
  name: 'flows',
  query: requests.flows.omit({ all: true }).extend({
    since: z.number().optional(),
    dropped: z.boolean().optional(),
  }),
  answer: z.object({
    flows: z.array(
      flowSchema.extend({
        first: z.string().exactOptional(),
        isExpired: z.literal(true).optional(),
        peers: z.number().exactOptional(),
      }),
    ),
    isCut: z.boolean().exactOptional(),
    gaps: z.array(flowGapSchema),
  }),
}

/** Answers the other hosts, and returns the handler of `GET /flows`. `list` reads the record of this host. */
export function acrossHosts(
  { store, hostId, queries, selector }: Pick<Core, 'store' | 'hostId' | 'queries' | 'selector'>,
  list: List,
): List {
  const ask = queries.register(topic, async (filter) => truncate(await list(filter)))
  const noteOn = (name: string | undefined) => {
    const hosts = name === undefined ? [] : otherHostsOf({ reader: store, hostId, selector }, name)
    if (hosts.length === 0) return []
    return `${name} has containers on ${hosts.join(', ')}, whose records are not shown; add --all`
  }
  return async ({ all, ...filter }) => {
    const own = await list(filter)
    if (all !== true) {
      const remarks = [filter.name, filter.from, filter.to].flatMap(noteOn)
      return remarks.length === 0 ? own : { ...own, notes: [...(own.notes ?? []), ...remarks] }
    }
    const { answers, missing } = await ask(filter)
    const records = [{ host: hostNamer(store)(hostId), answer: own }, ...answers]
    const gaps: readonly FlowGap[] = [
      ...records.flatMap(({ host, answer }) => answer.gaps?.map((gap) => ({ ...gap, host })) ?? []),
      ...missing.map(({ host, reason }) => ({ code: 'host-missing', host, reason })),
    ]
    const lines = records.flatMap(({ host, answer }) =>
      answer.flows.map((flow) => ({ ...flow, host })),
    )
    const isCut =
      records.some(({ answer }) => answer.isCut) || gaps.some(({ last }) => last === undefined)
    return { ...own, flows: combine(lines), isCut, gaps }
  }
}

function truncate({ flows, isCut, gaps = [] }: FlowList): Omit<FlowList, 'notes'> {
  const kinds = groupBy(flows, ({ verdict }) => String(verdict === 'passed'))
  const kept = new Set([...kinds.values()].flatMap((lines) => firstLines(lines, linesMax)))
  const latest = flows.filter((flow) => kept.has(flow))
  return {
    flows: latest,
    isCut,
    gaps: latest.length < flows.length ? [...gaps, { code: 'truncated' }] : gaps,
  }
}

/** Both hosts of a connection record it. */
function combine(lines: readonly Line[]): readonly Line[] {
  const chosen = new Map<string, Line>()
  const isRepeated = repeatsNames(lines)
  for (const line of lines) {
    if (isRepeated(line, line.host)) continue
    const known = chosen.get(connectionOf(line))
    if (known === undefined || isMoreDecisive(line, known)) chosen.set(connectionOf(line), line)
  }
  return [...chosen.values()].sort((a, b) => Number(a.last < b.last) - Number(a.last > b.last))
}
