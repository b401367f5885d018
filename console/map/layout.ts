/** The layout of a directed graph in layers, with curves that pass between the boxes. */
import { graphlib, layout } from '@dagrejs/dagre'

/** The size of a box or label in pixels. */
export interface Size {
  readonly width: number
  readonly height: number
}

/** A box or label with the position of its center. */
export interface Placed extends Size {
  readonly x: number
  readonly y: number
}

/** The input of the layout. An edge connects two boxes, given by index. */
export interface Shapes {
  readonly boxes: readonly Size[]
  readonly edges: readonly (Size & { readonly from: number; readonly to: number })[]
}

/** The result of the layout, in the order of the input. */
export interface Layout extends Size {
  readonly boxes: readonly Placed[]
  readonly edges: readonly { readonly label: Placed; readonly path: string }[]
}

/** A position along the direction of the layers, and across it. */
type Point = readonly [along: number, across: number]

/** Places the boxes in layers from left to right, or from top to bottom. */
export function layOut(shapes: Shapes, isVertical: boolean): Layout {
  const graph = new graphlib.Graph({ multigraph: true }).setGraph({
    rankdir: isVertical ? 'TB' : 'LR',
    nodesep: 16,
    edgesep: 8,
    ranksep: 72,
    marginx: 3,
    marginy: 3,
  })
  const names = shapes.edges.map(({ from, to }, at) => ({
    v: `${from}`,
    w: `${to}`,
    name: `${at}`,
  }))
  for (const [at, size] of shapes.boxes.entries()) graph.setNode(`${at}`, { ...size })
  for (const [at, name] of names.entries())
    graph.setEdge(name, { ...shapes.edges[at], labelpos: 'c' })
  // The topology is close to a tree, so its boxes can stay in the order of their names.
  layout(graph, { disableOptimalOrderHeuristic: shapes.edges.every(({ width }) => width === 0) })
  const boxes: readonly Placed[] = shapes.boxes.map((_, at) => graph.node(`${at}`))
  const labels: readonly (Placed & { points: Placed[] })[] = names.map((name) => graph.edge(name))
  const pointOf = ({ x, y }: Placed): Point => (isVertical ? [y, x] : [x, y])
  const sizeOf = ({ width, height }: Size): Point =>
    isVertical ? [height, width] : [width, height]
  const depths = new Map<number, number>()
  for (const one of [...boxes, ...labels]) {
    const layer = Math.round(pointOf(one)[0])
    depths.set(layer, Math.max(depths.get(layer) ?? 0, sizeOf(one)[0]))
  }
  const routes = names.map(({ v, w }, at) => {
    const from: Placed = graph.node(v)
    const to: Placed = graph.node(w)
    const via = (labels[at]?.points.slice(1, -1) ?? []).map(pointOf)
    const sign = Math.sign(pointOf(to)[0] - pointOf(from)[0])
    const ends = [
      { box: from, side: sign, toward: via[0]?.[1] ?? 0 },
      { box: to, side: -sign, toward: via.at(-1)?.[1] ?? 0 },
    ]
    return { via, sign, ends }
  })
  // The edges on one side of a box are spread over that side, in an order in which they do not cross.
  const allEnds = routes.flatMap(({ ends }) => ends).sort((a, b) => a.toward - b.toward)
  const anchorOf = (end: (typeof allEnds)[number]): Point => {
    const siblings = allEnds.filter(({ box, side }) => box === end.box && side === end.side)
    const [along, across] = pointOf(end.box)
    const [depth, breadth] = sizeOf(end.box)
    const step = Math.min(14, (breadth - 12) / siblings.length)
    const offset = (siblings.indexOf(end) - (siblings.length - 1) / 2) * step
    return [along + (end.side * depth) / 2, across + offset]
  }
  const edges = routes.map(({ via, sign, ends }, at) => {
    const [start = [0, 0], end = [0, 0]] = ends.map(anchorOf)
    const [first = 0, last = 0] = ends.map(({ box }) => pointOf(box)[0])
    // A curve crosses each layer in a straight line, and bends only in the gaps between layers.
    const half = (along: number) => (sign * (depths.get(Math.round(along)) ?? 0)) / 2
    const points: Point[] = [
      start,
      [first + half(first), start[1]],
      ...via.flatMap(([along, across]): Point[] => [
        [along - half(along), across],
        [along + half(along), across],
      ]),
      [last - half(last) - sign * 8, end[1]],
      end,
    ]
    return { label: graph.edge(names[at] ?? { v: '', w: '' }), path: pathOf(points, isVertical) }
  })
  const { width = 0, height = 0 } = graph.graph()
  return { width, height, boxes, edges }
}

function pathOf(points: readonly Point[], isVertical: boolean): string {
  const text = (along: number, across: number) =>
    (isVertical ? [across, along] : [along, across]).map(Math.round).join(' ')
  const parts = points.map(([along, across], at) => {
    const before = points[at - 1]
    if (before === undefined) return `M${text(along, across)}`
    const middle = (before[0] + along) / 2
    return `C${text(middle, before[1])} ${text(middle, across)} ${text(along, across)}`
  })
  return parts.join('')
}
