/** The places of the boxes and edges that new traffic adds to a drawing. Nothing else moves. */
import type { Layout } from './layout.ts'
import { edgeId, type GraphData } from './model.ts'
import { type Rectangle, type Size, sizeOf } from './shapes.ts'

const spacing = 12

/** Returns the layout with a place for everything in a graph. It keeps its size, on which the camera depends. */
export function withAdditions(layout: Layout, { nodes, edges }: GraphData): Layout {
  const boxes = new Map(layout.boxes)
  const paths = new Map(layout.paths)
  for (const node of nodes)
    if (!boxes.has(node.id)) boxes.set(node.id, findRoom(layout, [...boxes.values()], sizeOf(node)))
  for (const edge of edges) {
    const from = boxes.get(edge.from)
    const to = boxes.get(edge.to)
    if (from && to && !paths.has(edgeId(edge))) paths.set(edgeId(edge), curveBetween(from, to))
  }
  return { ...layout, boxes, paths }
}

/** Searches from the right, where the external servers are, and then below the drawing. */
function findRoom(area: Size, taken: readonly Rectangle[], size: Size): Rectangle {
  const isFree = (x: number, y: number) =>
    taken.every(
      (other) =>
        x >= other.x + other.width + spacing ||
        other.x >= x + size.width + spacing ||
        y >= other.y + other.height + spacing ||
        other.y >= y + size.height + spacing,
    )
  const right = area.width - size.width - spacing / 2
  for (let x = right; x >= 0; x -= 2 * spacing)
    for (let y = spacing / 2; y + size.height < area.height; y += spacing)
      if (isFree(x, y)) return { x, y, ...size }
  return {
    x: right,
    y: Math.max(0, ...taken.map(({ y, height }) => y + height)) + spacing,
    ...size,
  }
}

function curveBetween(from: Rectangle, to: Rectangle): string {
  const startY = from.y + from.height - 7
  const endY = to.y + to.height - 7
  const isForward = to.x >= from.x + from.width
  const leavesRight = to.x + to.width > from.x
  const startX = leavesRight ? from.x + from.width : from.x
  const endX = isForward ? to.x : to.x + to.width
  const bend = Math.max(40, Math.abs(endX - startX) / 2)
  const controls = `${startX + (leavesRight ? bend : -bend)} ${startY} ${endX + (isForward ? -bend : bend)} ${endY}`
  return `M${startX} ${startY}C${controls} ${endX} ${endY}`
}
