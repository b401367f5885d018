/** The connections and lists of the selected box, beside the map. */
import { useLayoutEffect, useRef } from 'preact/hooks'
import type { TopologyView } from '../../api/console-view.ts'
import { nameRemark, serviceText, verdictText } from '../../api/inspect-text.ts'
import type { Connection, ContainerSummary } from '../../api/inspect-view.ts'
import { groupBy } from '../../topology/group-by.ts'
import { change, linkTo } from '../address.ts'
import { ContainerLinks, GroupLinks } from '../links.tsx'
import { Badge, usePages } from '../parts.tsx'
import { endNamer } from '../peers.ts'
import { causeText, isDenial, stateOf, styleOf } from '../traffic.tsx'
import { flowsOf, type TrafficGraph } from './traffic-graph.ts'

/** The number of entries that the details show of a list. */
const entriesMax = 30

function close(): void {
  const box = document.querySelector<HTMLElement>('.map a[aria-current=true], .tiles .chosen > a')
  change({ selected: '' })
  box?.focus()
}

/** Renders the details. They take the focus, and Escape returns it to the box. */
export function Details({
  topology,
  graph,
  id,
}: {
  topology: TopologyView
  graph: TrafficGraph
  id: string
}) {
  const element = useRef<HTMLElement>(null)
  useLayoutEffect(() => {
    const onKey = ({ key }: KeyboardEvent) => key === 'Escape' && close()
    element.current?.focus({ preventScroll: true })
    addEventListener('keydown', onKey)
    return () => removeEventListener('keydown', onKey)
  }, [])
  const { name = '', application, containers = [] } = graph.units.get(id) ?? {}
  const namesOf = endNamer(topology)
  // Another kind of box stands for several peers, so both ends have their names.
  const peerOf = (side: 'from' | 'to') => (flow: Connection) => {
    const ends = namesOf(flow, application)
    return containers.length > 0 ? ends[side] : `${ends.from} → ${ends.to}`
  }
  const incoming = flowsOf(graph.links.filter(({ to }) => to.id === id))
  const outgoing = flowsOf(graph.links.filter(({ from }) => from.id === id))
  return (
    <section class="details" aria-label={`Details of ${name}`} tabIndex={-1} ref={element}>
      <div class="title">
        <h2>{application === undefined ? name : `${application} / ${name}`}</h2>
        <button type="button" onClick={close}>
          Close
        </button>
      </div>
      <p class="hint">
        <ContainerLinks containers={containers} filter={name} />
      </p>
      <Connections title="Incoming" flows={incoming} peerOf={peerOf('from')} />
      <Connections title="Outgoing" flows={outgoing} peerOf={peerOf('to')} />
      {[...incoming, ...outgoing].some((flow) => flow.deniedBy && isDenial(flow)) && (
        <p class="hint">
          <a
            href={linkTo('policies', {
              project: containers[0]?.project ?? (containers.length === 0 ? application : ''),
              filter: id.includes('/') || id.startsWith('domain:') ? name : '',
            })}
          >
            Show the lines that allow the denials
          </a>
        </p>
      )}
      <Lists containers={containers} />
    </section>
  )
}

function Connections({
  title,
  flows,
  peerOf,
}: {
  title: string
  flows: readonly Connection[]
  peerOf: (flow: Connection) => string
}) {
  const remarkOf = (flow: Connection) => (flow.server.type === 'outside' ? nameRemark(flow) : '')
  const keyOf = (flow: Connection) =>
    [Number(!isDenial(flow)), peerOf(flow), serviceText(flow), stateOf(flow), remarkOf(flow)].join()
  const rows = [...new Map(flows.map((flow) => [keyOf(flow), flow]))].sort(([a], [b]) =>
    a.localeCompare(b),
  )
  const [shown, more] = usePages(rows, 'connection', 20)
  if (rows.length === 0) return null
  return (
    <>
      <h3>{title}</h3>
      {shown.map(([key, flow]) => (
        <div class="row" key={key}>
          <span>
            {peerOf(flow)}
            {remarkOf(flow) && <small>{remarkOf(flow)}</small>}
            {flow.cause && <small>{`${verdictText(flow)}: ${causeText(flow)}`}</small>}
          </span>
          <Badge
            tone={styleOf(stateOf(flow)).tone}
          >{`${styleOf(stateOf(flow)).sign}${serviceText(flow)}`}</Badge>
        </div>
      ))}
      {more}
    </>
  )
}

/** Shows each distinct policy of the replicas, with the networks on which it applies. */
function Lists({ containers }: { containers: readonly ContainerSummary[] }) {
  const endpoints = containers.flatMap((container) => container.endpoints)
  const policies = [...groupBy(endpoints, ({ lists, groups }) => JSON.stringify([lists, groups]))]
  const textOf = (list: readonly string[]) =>
    (list.slice(0, entriesMax).join(' ') || 'none') +
    (list.length > entriesMax ? ` and ${list.length - entriesMax} more` : '')
  const sections = policies.map(([key, same]) => {
    const { lists = {}, groups = [] } = same[0] ?? {}
    return (
      <div key={key}>
        <h3>
          Policy on {[...new Set(same.map(({ network }) => network))].join(', ')}{' '}
          {lists.observes && <Badge tone="warning">observe mode</Badge>}
        </h3>
        {groups.length > 0 ? (
          <p class="hint">
            Security groups: <GroupLinks groups={groups} />
          </p>
        ) : (
          (['ingress', 'egress'] as const).map((direction) => (
            <p class="hint" key={direction}>
              {direction}:{' '}
              {lists[direction] ? <code>{textOf(lists[direction])}</code> : 'not filtered'}
            </p>
          ))
        )}
      </div>
    )
  })
  return <>{sections}</>
}
