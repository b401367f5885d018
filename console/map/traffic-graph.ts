/** The graph of who connects to whom. To stay readable, it collapses applications and domains into single boxes. */
import { namesOf, serviceText, verdictText } from '../../api/inspect-text.ts'
import type { Connection } from '../../api/inspect-view.ts'
import { groupBy } from '../../topology/group-by.ts'
import { linkTo, type Query } from '../address.ts'
import { counted } from '../parts.tsx'
import { isDenial, stateOf, styleOf } from '../traffic.tsx'
import type { Drawable } from './arrangement.ts'
import { type Edge, edgeId, type GraphData, type Node, type Note } from './model.ts'
import type { Link, Unit } from './units.ts'

const limits = {
  nodes: 120,
  edges: 240,
  /** A container chooses the names that it looks up. This bounds the denied domains, and likewise the others. */
  domains: 40,
  /** The number of allowed domains that always have a box. */
  fewDomains: 3,
  /** The height of the window that a domain needs. */
  rowHeight: 26,
  /** Other boxes and arrows need room too, so these shares of the rows are tried in turn. */
  shares: [1, 0.8, 0.6, 0.4],
} as const

const otherDomains: Unit = { id: 'domains', name: 'Other domains', kind: 'outside' }

/** The applications that show their services, and the ids of the domains that share a box while they are allowed. */
export interface Form {
  readonly open: readonly string[]
  readonly merged: ReadonlySet<string>
}

/** The graph with what its boxes stand for. */
export interface TrafficGraph extends GraphData {
  readonly units: ReadonlyMap<string, Unit>
  /** The links between the boxes. */
  readonly links: readonly Link[]
  /** The number of flows and of boxes that exceed the limits. */
  readonly omitted: { readonly flows: number; readonly boxes: number }
}

/** What a map shows. `services` are drawn even without a link. */
export interface Traffic {
  readonly links: readonly Link[]
  readonly services: readonly Unit[]
  readonly query: Query
}

const isDenied = ({ flow }: Link) => flow !== undefined && isDenial(flow)
const byId = (a: Unit, b: Unit) => (a.id < b.id ? -1 : 1)

function distinct(units: readonly Unit[]): readonly Unit[] {
  return [...new Map(units.map((unit) => [unit.id, unit])).values()]
}

/** Returns the forms of the map. A single application starts open, and so do the results of a search. */
export function drawableTraffic(traffic: Traffic): Drawable<Form, TrafficGraph> {
  const { links, services, query } = traffic
  const ends = (chosen: readonly Link[]) =>
    distinct(chosen.flatMap(({ from, to }) => [from, to])).toSorted(byId)
  // What exceeds a limit is cut from the end. The order does not depend on the counters.
  const denied = ends(links.filter(isDenied))
  const units = distinct([...denied, ...ends(links), ...services])
  const applications = [...new Set(units.flatMap(({ application }) => application ?? []))]
  const domainsOf = (chosen: readonly Unit[]) =>
    chosen.flatMap(({ id, isDomain }) => (isDomain ? id : []))
  const deniedDomains = domainsOf(denied)
  const allowed = domainsOf(units.slice(denied.length))
  const startsOpen =
    applications.length === 1 || query.filter || query.container || query.by === 'container'
  const open = query.open?.split(',').filter(Boolean) ?? (startsOpen ? applications : [])
  const built = new Map<Form, TrafficGraph>()
  return {
    key: JSON.stringify([
      { ...query, selected: undefined, paused: undefined },
      distinct(services).map(({ id, containers }) => [id, containers?.length]),
    ]),
    formsFor({ height }) {
      const keeping = (count: number): Form => ({
        open,
        merged: new Set(allowed.length > count + 1 ? allowed.slice(count) : []),
      })
      const counts = limits.shares
        .map((share) => Math.floor((share * height) / limits.rowHeight) - deniedDomains.length)
        .filter((count) => count > limits.fewDomains)
      const fewer = [...counts, limits.fewDomains].map(keeping)
      return {
        forms: [keeping(limits.domains), ...fewer.filter(({ merged }) => merged.size > 0)],
        ...(query.open === undefined &&
          open.length > 0 && { last: { ...keeping(limits.fewDomains), open: [] } }),
      }
    },
    build(form) {
      const excess = allowed.filter((id) => !form.merged.has(id)).slice(limits.domains + 1)
      const merged = new Set([...allowed.filter((id) => form.merged.has(id)), ...excess])
      const undrawn = new Set(deniedDomains.slice(limits.domains))
      const graph = built.get(form) ?? build(traffic, units, { ...form, merged }, undrawn)
      built.set(form, graph)
      return graph
    },
  }
}

function build(
  traffic: Traffic,
  units: readonly Unit[],
  { open, merged }: Form,
  undrawn: ReadonlySet<string>,
): TrafficGraph {
  const boxOf = (unit: Unit): Unit => {
    const { application: name } = unit
    if (name === undefined || open.includes(name)) return merged.has(unit.id) ? otherDomains : unit
    return { id: frameId(name), name, kind: 'application' }
  }
  const boxes = distinct(units.map(boxOf))
  const drawn = new Map(
    boxes
      .filter(({ id }) => !undrawn.has(id))
      .slice(0, limits.nodes)
      .sort(byId)
      .map((unit) => [unit.id, unit]),
  )
  const links = traffic.links.map((link) => ({
    ...link,
    from: boxOf(link.from),
    to: boxOf(link.to),
  }))
  const pairOf = ({ from, to }: Link) => `${from.id}\n${to.id}`
  const current = new Set(links.filter(({ flow }) => !flow?.isFixed).map(pairOf))
  // A fixed denial needs no arrow beside another one.
  const between = links.filter(
    (link) => link.from.id !== link.to.id && !(link.flow?.isFixed && current.has(pairOf(link))),
  )
  const bundles = [...groupBy(between, (link) => edgeId(edgeOf([link])))]
    .filter(([, [link]]) => link && drawn.has(link.from.id) && drawn.has(link.to.id))
    .sort(
      ([a, first], [b, second]) =>
        Number(second.some(isDenied)) - Number(first.some(isDenied)) || (a < b ? -1 : 1),
    )
    .slice(0, limits.edges)
    .map(([, bundle]) => bundle)
  const incoming = groupBy(links, ({ to }) => to.id)
  const nodes = [...groupBy([...drawn.values()], ({ application = '' }) => application)].flatMap(
    ([name, members]) => [
      ...(name === '' ? [] : [applicationNode(traffic, units, name, open)]),
      ...members.map((unit) =>
        unit.kind === 'application'
          ? applicationNode(traffic, units, unit.name, open)
          : unitNode(unit, incoming.get(unit.id) ?? [], traffic.query),
      ),
    ],
  )
  const flows = flowsOf(between).length - flowsOf(bundles.flat()).length
  return {
    nodes,
    edges: bundles.map(edgeOf),
    units: drawn,
    links,
    omitted: { flows, boxes: boxes.length - drawn.size },
  }
}

function frameId(application: string): string {
  return `application:${application}`
}

/** Returns the connections of some links. One connection has a link to each domain of its address. */
export function flowsOf(links: readonly Link[]): readonly Connection[] {
  return [...new Set(links.flatMap(({ flow }) => flow ?? []))]
}

function edgeOf(bundle: readonly Link[]): Edge {
  const [first] = bundle
  const ends = { from: first?.from.id ?? '', to: first?.to.id ?? '' }
  if (first?.flow === undefined) return ends
  const ports = [...new Set(flowsOf(bundle).map(serviceText))].slice(0, 10).join(', ')
  const title = `${first.from.name} → ${first.to.name}: ${ports}, ${verdictText(first.flow)}`
  return { ...ends, tone: styleOf(stateOf(first.flow)).tone, title }
}

/** Returns a frame, or the box that replaces it. The replicas of a service count as one denial. */
function applicationNode(
  { links, query }: Traffic,
  units: readonly Unit[],
  name: string,
  open: readonly string[],
): Node {
  const own = links.filter(({ from, to }) => from.application === name || to.application === name)
  const denials = ['refused', 'observed'].flatMap((verdict): Note | [] => {
    const { size } = new Set(
      own.flatMap(({ from, to, flow }) =>
        flow && stateOf(flow) === verdict
          ? [from.id, to.isDomain ?? to.id, namesOf(flow), serviceText(flow)].join()
          : [],
      ),
    )
    const { tone, sign } = styleOf(verdict)
    return size === 0
      ? []
      : { text: `${sign}${size} ${verdict === 'refused' ? 'denied' : 'unlisted'}`, tone }
  })
  const { length } = units.filter(({ application }) => application === name)
  const size = { text: counted(length, query.by === 'container' ? 'container' : 'service') }
  const isOpen = open.includes(name)
  const toggled = isOpen ? open.filter((other) => other !== name) : [...open, name]
  return {
    id: frameId(name),
    name,
    kind: isOpen ? 'frame' : 'application',
    notes: isOpen ? denials : [...denials, size],
    noteLength: isOpen ? 12 : 23,
    // An empty value would mean the default.
    link: linkTo('map', { ...query, selected: '', open: toggled.join() || ',' }),
  }
}

function unitNode(
  { id, name, kind, application, containers = [], isDomain }: Unit,
  incoming: readonly Link[],
  query: Query,
): Node {
  const flows = flowsOf(incoming).toSorted((a, b) => a.port - b.port)
  const portOf = ({ protocol, port }: Connection) =>
    port === 0 ? protocol || 'any' : `${port}${protocol === 'tcp' ? '' : `/${protocol}`}`
  const notes = ['refused', 'observed', 'passed'].flatMap((verdict) => {
    const { tone, sign } = styleOf(verdict)
    const ports = new Set(flows.filter((flow) => stateOf(flow) === verdict).map(portOf))
    return [...ports].map((port) => ({ text: `${sign}${port}`, ...(sign && { tone }) }))
  })
  return {
    id,
    name,
    kind: containers.length > 0 && name === query.container ? 'chosen' : kind,
    notes,
    noteLength: 11,
    isFlat: isDomain,
    count: containers.length > 1 ? containers.length : undefined,
    parent: application && frameId(application),
    link: linkTo('map', { ...query, selected: id === query.selected ? '' : id }),
  }
}
