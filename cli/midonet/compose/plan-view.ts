/** The lists of a plan as a table that fits a terminal, and its notes. */
import {
  allowCommand,
  type Plan,
  type PlannedList,
  type PlannedService,
} from '../../../api/plan.ts'
import { table } from '../../../text/table.ts'
import { directions } from '../../../topology/policy/entry.ts'
import { compactWidth } from '../terminal.ts'

const gap = 2

/** Returns the table of some services. If a list had entries, its new ones have a plus sign. */
export function formatLists(services: readonly PlannedService[]): readonly string[] {
  const rows = services.map(({ name, ingress, egress }) => ({
    name,
    accepts: wordsOf(ingress),
    reaches: wordsOf(egress),
  }))
  const widest = (texts: readonly string[]) => Math.max(0, ...texts.map(({ length }) => length))
  const room =
    (compactWidth() ?? Number.POSITIVE_INFINITY) -
    widest(['SERVICE', ...rows.map(({ name }) => name)]) -
    2 * gap
  const accepted = rows.map(({ accepts }) => fill(accepts, room / 3))
  const rest = room - widest(['ACCEPTS', ...accepted.flat()])
  return table(
    ['SERVICE', 'ACCEPTS', 'REACHES'],
    rows.flatMap(({ name, reaches }, row) => {
      const [left = [], right] = [accepted[row], fill(reaches, rest)]
      const length = Math.max(left.length, right.length)
      return Array.from({ length }, (_, at) => [
        at === 0 ? name : '',
        left[at] ?? '',
        right[at] ?? '',
      ])
    }),
  )
}

/** Returns the notes of a plan, and the commands for the lists of other projects. */
export function formatNotes(
  { project, notes, services }: Plan,
  describe = describeOwn,
): readonly string[] {
  const texts = services.flatMap((service) =>
    service.project === project ? describe(service) : describeForeign(service),
  )
  return [...notes.map(({ message }) => message), ...texts].map((text) =>
    text.replace(/(?<=run:) (?=midonet )/i, '\n  '),
  )
}

/** Returns the commands that change the lists of another project's service. */
function describeForeign({ name: service, project, ...lists }: PlannedService): readonly string[] {
  const commands = directions.flatMap((direction) =>
    (lists[direction]?.added ?? []).map(
      ({ entry }) => `  ${allowCommand({ service, direction, entry }, project)}`,
    ),
  )
  return commands.length === 0
    ? []
    : [`The list of ${service} in project ${project} needs this too:`, ...commands]
}

function describeOwn(service: PlannedService): readonly string[] {
  const { name, hasRun, notes, egress } = service
  return [
    ...(hasRun || egress?.entries.length
      ? []
      : [`${name} has not run while it was observed, so it gets no access.`]),
    ...notes.map(({ message }) => `${name}: ${message}`),
    ...describeUnused(service),
  ]
}

function describeUnused(service: PlannedService): readonly string[] {
  const unused = directions.flatMap((direction) => service[direction]?.unused ?? [])
  return unused.length === 0
    ? []
    : [`${service.name}: Nothing has used these entries, which stay: ${unused.join(' ')}`]
}

function wordsOf(list: PlannedList | undefined): readonly string[] {
  if (list === undefined || list.entries.length === 0) return [list ? 'nothing' : 'anything']
  const added = new Set(
    list.added.length < list.entries.length ? list.added.map(({ entry }) => entry) : [],
  )
  return list.entries.map((entry) => (added.has(entry) ? `+${entry}` : entry))
}

function fill(words: readonly string[], width: number): readonly string[] {
  const lines: string[] = []
  for (const word of words) {
    const last = lines.at(-1)
    if (last === undefined || last.length + 1 + word.length > width) lines.push(word)
    else lines[lines.length - 1] = `${last} ${word}`
  }
  return lines
}
