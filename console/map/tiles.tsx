/** A graph as a list, for a window in which its drawing would be unreadable. */
import type { GraphData, Node } from './model.ts'

interface TilesProps {
  readonly graph: GraphData
  readonly selected: string | undefined
  readonly parent?: string
}

/** The number of clients that a tile names. */
const clientsMax = 6

/** Shows each box with those that connect to it. Denials come first, and external peers last. */
export function Tiles({ graph, selected, parent }: TilesProps) {
  const rankOf = ({ kind, notes }: Node) =>
    2 * Number(kind === 'outside') + Number(!notes.some(({ tone }) => tone === 'bad'))
  const shown = graph.nodes.filter((node) => node.parent === parent)
  return (
    <ul class="tiles">
      {shown
        .toSorted((a, b) => rankOf(a) - rankOf(b))
        .map((node) => (
          <li key={node.id} class={`${node.kind} ${node.id === selected ? 'chosen' : ''}`}>
            <Tile graph={graph} node={node} />
            {node.kind === 'frame' && <Tiles graph={graph} selected={selected} parent={node.id} />}
          </li>
        ))}
    </ul>
  )
}

function Tile({ graph: { nodes, edges }, node }: { graph: GraphData; node: Node }) {
  const { id, name, kind, count, notes, link } = node
  const incoming = edges.filter(({ to }) => to === id)
  const isDenied = (client: Node) =>
    incoming.some(({ from, tone }) => from === client.id && tone === 'bad')
  // Several applications can have a service of one name.
  const nameOf = ({ name: own, parent }: Node) => {
    const frame = parent === node.parent ? undefined : nodes.find((other) => other.id === parent)
    return frame === undefined ? own : `${frame.name}/${own}`
  }
  const clients = nodes
    .filter((client) => incoming.some(({ from }) => from === client.id))
    .toSorted((a, b) => Number(isDenied(b)) - Number(isDenied(a)))
    .map((client) => `${isDenied(client) ? '✕ ' : ''}${nameOf(client)}`)
  const more = clients.length > clientsMax ? ` and ${clients.length - clientsMax} more` : ''
  const content = (
    <>
      {kind === 'frame' ? '▾' : kind === 'application' && '▸'}
      <strong>{name}</strong>
      {count && `×${count}`}
      {notes.slice(0, 4).map(({ text, tone = '' }) => (
        <span key={text} class={`badge ${tone}`}>
          {text}
        </span>
      ))}
      {clients.length > 0 && (
        <small>{`from ${clients.slice(0, clientsMax).join(', ')}${more}`}</small>
      )}
    </>
  )
  return link === undefined ? <div>{content}</div> : <a href={link}>{content}</a>
}
