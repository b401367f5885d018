/** The layout of a graph in layers. The Eclipse Layout Kernel computes it in a worker. */
import Elk, { type ELK, type ElkNode } from 'elkjs/lib/elk-api.js'
import workerUrl from 'elkjs/lib/elk-worker.min.js?url'
import { edgeId, type GraphData } from './model.ts'
import { box, type Point, type Rectangle, type Size, sizeOf } from './shapes.ts'

/** The places of boxes and the SVG paths of edges, by id. */
export interface Layout extends Size {
  readonly boxes: ReadonlyMap<string, Rectangle>
  readonly paths: ReadonlyMap<string, string>
}

const cornerRadius = 7

let engine: { readonly elk: ELK; readonly failure: Promise<never> } | undefined

/** Starts the worker, unless it is running. It needs some time before its first layout. */
export function startLayouts(): NonNullable<typeof engine> {
  if (engine !== undefined) return engine
  const worker = new Worker(workerUrl)
  const failure = new Promise<never>((_, reject) => {
    worker.onerror = () => reject(new Error('its program could not be loaded'))
  })
  // The next layout reports the failure.
  failure.catch(() => {})
  engine = { elk: new Elk({ workerFactory: () => worker }), failure }
  return engine
}

/** Places the boxes in layers. `gap` is the least distance between two layers. */
export async function layOut(
  graph: GraphData,
  direction: 'RIGHT' | 'DOWN',
  gap: number,
): Promise<Layout> {
  const shared = {
    'elk.spacing.nodeNode': '7',
    'elk.spacing.edgeNode': '8',
    'elk.spacing.edgeEdge': '6',
    'elk.layered.spacing.nodeNodeBetweenLayers': `${gap}`,
    'elk.layered.spacing.edgeNodeBetweenLayers': `${gap / 2}`,
    'elk.layered.spacing.edgeEdgeBetweenLayers': `${Math.max(6, gap / 6)}`,
    'elk.layered.nodePlacement.strategy':
      graph.nodes.length > 50 ? 'BRANDES_KOEPF' : 'NETWORK_SIMPLEX',
  }
  const childrenOf = (frame: string | undefined): ElkNode[] =>
    graph.nodes
      .filter(({ parent }) => parent === frame)
      .map((node) => {
        if (node.kind !== 'frame') return { id: node.id, ...sizeOf(node) }
        const { width, height } = sizeOf(node)
        const layoutOptions = {
          ...shared,
          'elk.padding': `[top=${box.titleHeight},left=12,bottom=12,right=12]`,
          'elk.nodeSize.constraints': 'MINIMUM_SIZE',
          // The engine applies this size before it turns a vertical layout.
          'elk.nodeSize.minimum':
            direction === 'RIGHT' ? `(${width},${height})` : `(${height},${width})`,
        }
        return { id: node.id, layoutOptions, children: childrenOf(node.id) }
      })
  const hasFrames = graph.nodes.some(({ kind }) => kind === 'frame')
  const { elk, failure } = startLayouts()
  const root: ElkNode = {
    id: 'root',
    layoutOptions: {
      ...shared,
      'elk.direction': direction,
      // Only a flat layout packs the parts that no edge connects.
      'elk.hierarchyHandling': hasFrames ? 'INCLUDE_CHILDREN' : 'SEPARATE_CHILDREN',
      'elk.aspectRatio': '2',
      'elk.padding': '[top=6,left=6,bottom=6,right=6]',
      'elk.json.shapeCoords': 'ROOT',
      'elk.json.edgeCoords': 'ROOT',
    },
    children: childrenOf(undefined),
    edges: graph.edges.map((edge) => ({
      id: edgeId(edge),
      sources: [edge.from],
      targets: [edge.to],
    })),
  }
  return layoutOf(await Promise.race([elk.layout(root), failure]))
}

function layoutOf({ width = 0, height = 0, children = [], edges = [] }: ElkNode): Layout {
  const boxes = children
    .flatMap((child) => [child, ...(child.children ?? [])])
    .map(({ id, x = 0, y = 0, width = 0, height = 0 }) => [id, { x, y, width, height }] as const)
  const paths = edges.map(({ id, sections = [] }) => {
    const points = sections.flatMap(({ startPoint, bendPoints = [], endPoint }) => [
      startPoint,
      ...bendPoints,
      endPoint,
    ])
    return [id, roundedPath(points)] as const
  })
  return { width, height, boxes: new Map(boxes), paths: new Map(paths) }
}

function roundedPath(points: readonly Point[]): string {
  const toward = (from: Point, to: Point) => {
    const share = Math.min(0.5, cornerRadius / Math.hypot(to.x - from.x, to.y - from.y))
    return `${from.x + (to.x - from.x) * share} ${from.y + (to.y - from.y) * share}`
  }
  const parts = points.map((point, at) => {
    const before = points[at - 1]
    const after = points[at + 1]
    if (before === undefined || after === undefined)
      return `${before ? 'L' : 'M'}${point.x} ${point.y}`
    return `L${toward(point, before)}Q${point.x} ${point.y} ${toward(point, after)}`
  })
  return parts.join('')
}
