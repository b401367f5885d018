/** A graph in layers, in the direction that fills its window better. On a phone, a large graph is a list. */
import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { type Layout, layOut, type Placed, type Shapes, type Size } from './layout.ts'
import { fitScale, Viewport } from './viewport.tsx'

/** A box of the graph. */
export interface Node {
  readonly id: string
  readonly name: string
  readonly note: string
  /** The CSS class that selects the box's style. */
  readonly kind: string
  readonly link?: string | undefined
}

/** A line between two boxes. With a label, it is an arrow. */
export interface Edge {
  readonly from: string
  readonly to: string
  readonly label?: {
    readonly text: string
    readonly tone: string
    readonly title: string
    readonly link: string
  }
}

/** Boxes and the lines between them. An edge from a box to itself is drawn as a label inside the box. */
export interface GraphData {
  readonly nodes: readonly Node[]
  readonly edges: readonly Edge[]
}

/** The estimated width of a character in each font size, and the number of characters in a line. */
const text = { name: 8.6, note: 6.9, letters: 28 } as const
/** Below this scale, the text of a drawing is too small to read. */
const scaleMin = 0.8
const lineHeight = 22

/** The width up to which a window is a phone's, and the bounds of the drawing's height. */
const frames = { phone: 600, heightMin: 360, inline: 480, margin: 40 } as const

/** Renders the graph. With `fillsWindow`, it takes the rest of the window's height. */
export function Graph({
  name,
  graph,
  fillsWindow = false,
}: {
  name: string
  graph: GraphData
  fillsWindow?: boolean
}) {
  const element = useRef<HTMLDivElement>(null)
  const [room, setRoom] = useState<Size>({ width: 0, height: 0 })
  useLayoutEffect(() => {
    const measure = () => {
      const { width = 0, top = 0 } = element.current?.getBoundingClientRect() ?? {}
      const rest = innerHeight - top - scrollY - frames.margin
      setRoom({
        width: Math.floor(width),
        height: fillsWindow ? Math.max(frames.heightMin, Math.floor(rest)) : frames.inline,
      })
    }
    const observer = new ResizeObserver(measure)
    if (element.current) observer.observe(element.current)
    addEventListener('resize', measure)
    return () => {
      observer.disconnect()
      removeEventListener('resize', measure)
    }
  }, [fillsWindow])
  // The traffic changes every few seconds, but the layout changes only with the shapes.
  const shapes = JSON.stringify(shapesOf(graph))
  const layouts = useMemo(
    () => [false, true].map((isVertical) => layOut(JSON.parse(shapes), isVertical)),
    [shapes],
  )
  const readable = layouts.find((one) => fitScale(one, room) >= scaleMin)
  const [largest] = [...layouts].sort((a, b) => fitScale(b, room) - fitScale(a, room))
  const placed = readable ?? (room.width > frames.phone ? largest : undefined)
  const height =
    fillsWindow || !placed ? room.height : Math.ceil(placed.height * fitScale(placed, room))
  return (
    <div class="map" ref={element}>
      {placed ? (
        <Viewport name={name} content={placed} frame={{ width: room.width, height }}>
          <Drawing graph={graph} placed={placed} />
        </Viewport>
      ) : (
        room.width > 0 && <List graph={graph} />
      )}
    </div>
  )
}

function shorten(whole: string): string {
  const half = text.letters / 2
  return whole.length > text.letters ? `${whole.slice(0, half)}…${whole.slice(1 - half)}` : whole
}

function labelSize({ label }: Edge) {
  return label
    ? { width: Math.ceil(label.text.length * text.note) + 16, height: lineHeight - 2 }
    : { width: 0, height: 0 }
}

function loopsOf({ edges }: GraphData, id: string): readonly Edge[] {
  return edges.filter(({ from, to }) => from === id && to === id)
}

function linesOf({ edges }: GraphData): readonly Edge[] {
  return edges.filter(({ from, to }) => from !== to)
}

function shapesOf(graph: GraphData): Shapes {
  const indexOf = (id: string) => graph.nodes.findIndex((node) => node.id === id)
  return {
    boxes: graph.nodes.map(({ id, name, note }) => {
      const loops = loopsOf(graph, id).map((edge) => labelSize(edge).width)
      const widths = [shorten(name).length * text.name, shorten(note).length * text.note, ...loops]
      return {
        width: Math.ceil(Math.max(72, ...widths)) + 24,
        height: 52 + loops.length * lineHeight,
      }
    }),
    edges: linesOf(graph).map((edge) => ({
      from: indexOf(edge.from),
      to: indexOf(edge.to),
      ...labelSize(edge),
    })),
  }
}

function Drawing({ graph, placed }: { graph: GraphData; placed: Layout }) {
  const [active, setActive] = useState<string>()
  const lines = linesOf(graph).map((edge, at) => {
    const isFaded = active !== undefined && edge.from !== active && edge.to !== active
    return { edge, route: placed.edges[at], faded: isFaded ? 'faded' : '' }
  })
  return (
    <>
      {['good', 'warning', 'bad'].map((tone) => (
        <marker
          key={tone}
          id={`arrow-${tone}`}
          class={tone}
          markerWidth={9}
          markerHeight={8}
          refX={8}
          refY={4}
          orient="auto"
          markerUnits="userSpaceOnUse"
        >
          <polygon points="0 0 9 4 0 8" />
        </marker>
      ))}
      {lines.map(({ edge: { label }, route, faded }, at) => (
        <path
          key={at}
          class={`${label?.tone ?? ''} ${faded}`}
          d={route?.path}
          marker-end={label && `url(#arrow-${label.tone})`}
        />
      ))}
      {lines.map(({ edge, route, faded }) => (
        <g key={[edge.from, edge.to, edge.label?.tone].join()} class={faded}>
          {route && <Label edge={edge} at={route.label} />}
        </g>
      ))}
      {graph.nodes.map((node, at) => {
        const box = placed.boxes[at]
        const events = {
          onPointerEnter: () => setActive(node.id),
          onPointerLeave: () => setActive(undefined),
        }
        return (
          <g key={node.id} {...events}>
            {box && <Box node={node} box={box} loops={loopsOf(graph, node.id)} />}
          </g>
        )
      })}
    </>
  )
}

function Linked({ to, children }: { to: string | undefined; children: ComponentChildren }) {
  return to === undefined ? children : <a href={to}>{children}</a>
}

function Label({ edge, at: { x, y } }: { edge: Edge; at: Pick<Placed, 'x' | 'y'> }) {
  const { label } = edge
  const { width, height } = labelSize(edge)
  if (label === undefined) return null
  return (
    <a href={label.link} class={`label ${label.tone}`} aria-label={`${label.text}: ${label.title}`}>
      <title>{label.title}</title>
      <rect x={x - width / 2} y={y - height / 2} width={width} height={height} rx={height / 2} />
      <text x={x} y={y + 4}>
        {label.text}
      </text>
    </a>
  )
}

function Box({ node, box, loops }: { node: Node; box: Placed; loops: readonly Edge[] }) {
  const { name, note, kind, link } = node
  const left = box.x - box.width / 2
  const top = box.y - box.height / 2
  return (
    <>
      <Linked to={link}>
        <g class={`node ${kind}`} transform={`translate(${left} ${top})`}>
          <title>{`${name}, ${note}`}</title>
          <rect width={box.width} height={box.height} rx={kind === 'device' ? 18 : 6} />
          <text x="12" y="22" class="name">
            {shorten(name)}
          </text>
          <text x="12" y="40" class="note">
            {shorten(note)}
          </text>
        </g>
      </Linked>
      {loops.map((edge, at) => (
        <Label key={at} edge={edge} at={{ x: box.x, y: top + 58 + at * lineHeight }} />
      ))}
    </>
  )
}

/** Shows each destination with the boxes that connect to it. */
function List({ graph: { nodes, edges } }: { graph: GraphData }) {
  const nodeOf = new Map(nodes.map((node) => [node.id, node]))
  const shown = nodes.filter(
    ({ id }) => edges.some(({ to }) => to === id) || !edges.some(({ from }) => from === id),
  )
  return (
    <ul class="tiles">
      {shown.map(({ id, name, note, link, kind }) => (
        <li key={id} class={kind}>
          <strong>
            <Linked to={link}>{name}</Linked>
          </strong>
          <small>{note}</small>
          {edges
            .filter(({ to }) => to === id)
            .map(({ from, label }, at) => (
              <div class="row" key={at}>
                <span>
                  {label && 'from '}
                  <Linked to={nodeOf.get(from)?.link}>{nodeOf.get(from)?.name}</Linked>
                </span>
                {label ? (
                  <a class={`badge ${label.tone}`} href={label.link} title={label.title}>
                    {label.text}
                  </a>
                ) : (
                  <small>{nodeOf.get(from)?.note}</small>
                )}
              </div>
            ))}
        </li>
      ))}
    </ul>
  )
}
