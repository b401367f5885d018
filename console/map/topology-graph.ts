/** The graph of what is attached to what: containers, their networks, and the routers. */
import type { TopologyView } from '../../api/console-view.ts'
import type { NetworkSummary } from '../../api/inspect-view.ts'
import { linkTo, type Query } from '../address.ts'
import { containerLink } from '../links.tsx'
import { counted } from '../parts.tsx'
import type { GraphData, Node as GraphNode } from './model.ts'

/** A box with one fixed note. */
type Node = Pick<GraphNode, 'id' | 'name' | 'kind' | 'link'> & { readonly note: string }

/** The number of boxes of one kind that are attached to a box. One more box represents the rest. */
const drawnMax = 10
const outside: Node = { id: 'outside', name: 'Outside', note: 'through the host', kind: 'outside' }

/** Builds the graph around the network or container that the query selects, or else of all networks. */
export function topologyGraph(topology: TopologyView, query: Query): GraphData {
  const { networks, containers } = topology
  const nodes = new Map<string, Node>()
  const edges = new Map<string, GraphData['edges'][number]>()
  const connect = (from: Node, to: Node) => {
    nodes.set(from.id, from).set(to.id, to)
    edges.set(`${from.id}\n${to.id}`, { from: from.id, to: to.id })
  }
  const isChosen = ({ id }: NetworkSummary) => id === query.network
  const boxOf = (network: NetworkSummary): Node => ({
    id: network.id,
    name: network.name,
    note: `network ${network.subnets[0] ?? ''}`,
    kind: isChosen(network) ? 'chosen' : '',
    link: linkTo('map', { view: 'topology', network: network.id }),
  })
  const members = containers.filter(({ name }) => !query.container || name === query.container)
  const bridges = new Set(members.flatMap(({ endpoints }) => endpoints.map(({ bridge }) => bridge)))
  const selected = networks.filter((network) =>
    query.network ? isChosen(network) : !query.container || bridges.has(network.id),
  )
  const shown = selected.slice(0, drawnMax)
  for (const node of few(selected.map(boxOf), 'network', '')) nodes.set(node.id, node)
  for (const network of shown) {
    const attached = members.flatMap((member): Node | [] => {
      const endpoint = member.endpoints.find(({ bridge }) => bridge === network.id)
      const address = member.endpoints.length === 1 ? endpoint?.addresses[0] : undefined
      const note = `${address ?? ''} on ${member.host}`.trim()
      const kind = member.name === query.container ? 'chosen' : ''
      const id = `${member.host} ${member.name}`
      return endpoint ? { id, name: member.name, note, kind, link: containerLink(member) } : []
    })
    const most = Math.floor((drawnMax * 2) / Math.max(2, shown.length))
    for (const node of few(attached, 'container', network.name, most)) connect(node, boxOf(network))
    for (const name of network.switches)
      connect(
        { id: `switch ${name}`, name, note: 'hardware switch', kind: 'device' },
        boxOf(network),
      )
    for (const { id, name } of network.routers) {
      const router: Node = { id: `router ${id}`, name, note: 'router', kind: 'device' }
      connect(boxOf(network), router)
      if (network.egress.length > 0) connect(router, outside)
      const others = networks.filter(
        (network) =>
          !selected.includes(network) && network.routers.some((other) => other.id === id),
      )
      for (const node of few(others.map(boxOf), 'network', name)) connect(router, node)
    }
  }
  const boxes = [...nodes.values()].map(({ note: text, ...node }) => ({
    ...node,
    notes: [{ text }],
    noteLength: text.length,
  }))
  return { nodes: boxes, edges: [...edges.values()] }
}

function few(all: readonly Node[], noun: string, filter: string, most = drawnMax): readonly Node[] {
  if (all.length <= most) return all
  const rest: Node = {
    id: `${noun} ${filter}`,
    name: counted(all.length - most, `more ${noun}`),
    note: 'show the list',
    kind: 'several',
    link: linkTo('networks', { filter }),
  }
  return [...all.slice(0, most), rest]
}
