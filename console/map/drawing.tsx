/** The SVG of a graph. The selected box, or else the one under the pointer, stands out with its neighbors. */
import { useState } from 'preact/hooks'
import type { Layout } from './layout.ts'
import { edgeId, type GraphData, type Node } from './model.ts'
import { box, fittingNotes, type Rectangle, titleOf } from './shapes.ts'

const tones = ['plain', 'good', 'warning', 'bad']

/** Renders the graph. The edges are on top, because an added one that passed behind a box would seem to start there. */
export function Drawing({
  graph: { nodes, edges },
  layout,
  selected,
}: {
  graph: GraphData
  layout: Layout
  selected: string | undefined
}) {
  const [pointed, setPointed] = useState<string>()
  const active = selected ?? nodes.find(({ id, kind }) => id === pointed && kind !== 'frame')?.id
  const own = edges.filter(
    ({ from, to }) => active === undefined || from === active || to === active,
  )
  const near = new Set([active, ...own.flatMap(({ from, to }) => [from, to])])
  return (
    <>
      {tones.map((tone) => (
        <marker
          key={tone}
          id={`arrow-${tone}`}
          class={tone}
          markerWidth={8}
          markerHeight={7}
          refX={7}
          refY={3.5}
          orient="auto"
          markerUnits="userSpaceOnUse"
        >
          <polygon points="0 0 8 3.5 0 7" />
        </marker>
      ))}
      {nodes.map(
        ({ id, kind }) =>
          kind === 'frame' && <rect key={id} class="area" rx={10} {...layout.boxes.get(id)} />,
      )}
      {nodes.map((node) => {
        const place = layout.boxes.get(node.id)
        const isFaded = selected !== undefined && !near.has(node.id) && node.kind !== 'frame'
        const events = {
          onPointerEnter: () => setPointed(node.id),
          onPointerLeave: () => setPointed(undefined),
        }
        return (
          <g key={node.id} class={isFaded ? 'faded' : ''} {...events}>
            {place && <Box node={node} place={place} isSelected={node.id === selected} />}
          </g>
        )
      })}
      {edges
        .toSorted((a, b) => tones.indexOf(a.tone ?? '') - tones.indexOf(b.tone ?? ''))
        .map((edge) => (
          <path
            key={edgeId(edge)}
            class={`${edge.tone ?? ''} ${own.includes(edge) ? '' : 'faded'}`}
            d={layout.paths.get(edgeId(edge))}
            marker-end={edge.tone && `url(#arrow-${edge.tone})`}
          >
            <title>{edge.title}</title>
          </path>
        ))}
    </>
  )
}

/** Renders a box, or the title of a frame. */
function Box({ node, place, isSelected }: { node: Node; place: Rectangle; isSelected: boolean }) {
  const { name, kind, count, link } = node
  const isFrame = kind === 'frame'
  const isOneLine = isFrame || node.isFlat
  const label = [name, ...node.notes.slice(0, 20).map(({ text }) => text)].join(', ')
  const notes = fittingNotes(node, place.width).map(({ text, tone = '' }, at) => (
    <tspan key={text} class={`note ${tone}`} dx={at > 0 || isOneLine ? 7 : 0}>
      {text}
    </tspan>
  ))
  const shape = (
    <g
      class={`node ${kind} ${isSelected ? 'chosen' : ''}`}
      transform={`translate(${place.x} ${place.y})`}
    >
      <title>{label}</title>
      <rect
        width={place.width}
        height={isFrame ? box.titleHeight - 6 : place.height}
        rx={kind === 'device' ? 14 : 6}
      />
      <text x={box.padding} y={isFrame ? 20 : node.isFlat ? 16 : 18}>
        <tspan class="name">{titleOf(node)}</tspan>
        {count && <tspan class="note">{` ×${count}`}</tspan>}
        {isOneLine && notes}
      </text>
      {!isOneLine && (
        <text x={box.padding} y={34}>
          {notes}
        </text>
      )}
    </g>
  )
  const state =
    isFrame || kind === 'application'
      ? { 'aria-expanded': isFrame }
      : { 'aria-current': isSelected }
  return link === undefined ? (
    shape
  ) : (
    <a href={link} {...state}>
      {shape}
    </a>
  )
}
