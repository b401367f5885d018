/** The page that draws one network or container and its neighbors. The tables show the complete topology. */
import { graphlib, layout } from '@dagrejs/dagre'
import { useMemo } from 'preact/hooks'
import type { TopologyView } from '../../api/console-view.ts'
import { change, linkTo, type Query } from '../address.ts'
import type { PageProps } from '../agent.ts'

const box = { width: 190, height: 52, letters: 19 } as const
/** The number of neighbors of one kind to draw. One more box represents the rest. */
const drawnMax = 10

interface Box {
  readonly id: string
  readonly name: string
  readonly note: string
  readonly link?: string
  readonly isChosen?: boolean
}

/** Renders the page. */
export function NetworkMap({ view: { topology }, query: { network, container } }: PageProps) {
  const links = useMemo(
    () => linksOf(topology, { network, container }),
    [topology, network, container],
  )
  return (
    <>
      <h1>Map</h1>
      <div class="fields">
        <label>
          Network
          <select
            value={network ?? ''}
            onChange={({ currentTarget }) =>
              change({ network: currentTarget.value, container: '' })
            }
          >
            <option value="">{container ? `Networks of ${container}` : 'Select a network'}</option>
            {topology.networks.map(({ id, name }) => (
              <option key={id} value={id}>
                {name}
              </option>
            ))}
          </select>
        </label>
      </div>
      {links.length > 0 ? (
        <Drawing links={links} />
      ) : (
        <p class="empty">
          {network || container ? 'The selection no longer exists or has nothing attached. ' : ''}
          Select a network here, or a container under <a href={linkTo('networks')}>Networks</a>.
        </p>
      )}
    </>
  )
}

/** Returns the edges from left to right: containers, their networks, the routers, and the routers' other networks. */
function linksOf(
  { networks, containers, routers }: TopologyView,
  chosen: Query,
): readonly (readonly [Box, Box])[] {
  const boxOf = ({ id, name, subnets }: (typeof networks)[number]): Box => ({
    id,
    name,
    note: `network ${subnets[0] ?? ''}`,
    link: linkTo('map', { network: id }),
    isChosen: id === chosen.network,
  })
  const members = containers.filter(
    ({ name, network }) => name === chosen.container || networks[network]?.id === chosen.network,
  )
  const shown = networks.filter(
    ({ id }, at) => id === chosen.network || members.some(({ network }) => network === at),
  )
  const links: [Box, Box][] = []
  for (const network of shown) {
    const endpoints = members
      .filter((one) => networks[one.network] === network)
      .map(({ name, host, addresses }) => ({
        id: `container ${host} ${name}`,
        name,
        note: `${addresses[0] ?? ''} on ${host}`,
        link: linkTo('map', { container: name }),
        isChosen: name === chosen.container,
      }))
    const switches = network.switches.map((name) => ({
      id: `switch ${name}`,
      name,
      note: 'hardware switch',
    }))
    for (const one of [...few(endpoints, 'containers', network.name), ...switches])
      links.push([one, boxOf(network)])
    for (const { id, name } of routers.filter(({ id }) => network.routers.includes(id))) {
      const router = { id: `router ${id}`, name, note: 'router' }
      const others = networks.filter((one) => one.routers.includes(id) && !shown.includes(one))
      links.push([boxOf(network), router])
      for (const one of few(others.map(boxOf), 'networks', name)) links.push([router, one])
      if (network.hasWayOut)
        links.push([router, { id: 'the outside', name: 'Outside', note: 'through the host' }])
    }
  }
  return links
}

function few(boxes: readonly Box[], note: string, filter: string): readonly Box[] {
  if (boxes.length <= drawnMax) return boxes
  const name = `${boxes.length - drawnMax} more`
  return [
    ...boxes.slice(0, drawnMax),
    { id: `${note} of ${filter}`, name, note, link: linkTo('networks', { filter }) },
  ]
}

function Drawing({ links }: { links: ReturnType<typeof linksOf> }) {
  const graph = useMemo(() => {
    const result = new graphlib.Graph().setGraph({
      rankdir: 'LR',
      nodesep: 12,
      ranksep: 70,
      marginx: 2,
      marginy: 2,
    })
    for (const one of links.flat()) result.setNode(one.id, { ...one, ...box })
    for (const [from, to] of links) result.setEdge(from.id, to.id, {})
    layout(result, { disableOptimalOrderHeuristic: true })
    return result
  }, [links])
  const { width, height } = graph.graph()
  const truncate = (text: string, most: number) =>
    text.length > most ? `${text.slice(0, most - 1)}…` : text
  return (
    <div class="card map">
      <svg viewBox={`0 0 ${width} ${height}`} width={width}>
        <title>Network map</title>
        {graph.edges().map(({ v, w }) => {
          const [a, b] = [graph.node(v), graph.node(w)]
          const [left, middle, right] = [a.x + box.width / 2, (a.x + b.x) / 2, b.x - box.width / 2]
          return (
            <path
              key={`${v} ${w}`}
              d={`M${left} ${a.y}C${middle} ${a.y} ${middle} ${b.y} ${right} ${b.y}`}
            />
          )
        })}
        {graph.nodes().map((id) => {
          const { x, y, name, note, link, isChosen }: Box & { x: number; y: number } =
            graph.node(id)
          const drawn = (
            <g
              key={id}
              class={isChosen ? 'chosen' : ''}
              transform={`translate(${x - box.width / 2} ${y - box.height / 2})`}
            >
              <title>{`${name}, ${note}`}</title>
              <rect width={box.width} height={box.height} rx="8" />
              <text x="12" y="22">
                {truncate(name, box.letters)}
              </text>
              <text x="12" y="40" class="note">
                {truncate(note, box.letters + 7)}
              </text>
            </g>
          )
          return link === undefined ? (
            drawn
          ) : (
            <a key={id} href={link}>
              {drawn}
            </a>
          )
        })}
      </svg>
    </div>
  )
}
