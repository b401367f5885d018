/** The choice of the most detailed form of a graph that is readable in its window. The choice lasts while it grows. */
import { useEffect, useRef, useState } from 'preact/hooks'
import { withAdditions } from './additions.ts'
import { type Layout, layOut } from './layout.ts'
import { edgeId, type GraphData } from './model.ts'
import { fitScale, type Size, scaleMin } from './shapes.ts'

const limits = {
  /** Up to this width, a window is a phone's. It shows a graph with more boxes as a list. */
  phoneWidth: 600,
  phoneBoxes: 10,
  /** A form that needs this much of the least scale is still better than one that hides an application. */
  pannable: 0.6,
} as const

/** A graph that can be drawn in several forms. */
export interface Drawable<Form, Data extends GraphData> {
  /** The graph is arranged again when this changes. */
  readonly key: string
  /** The forms for a window, the most detailed first. `last` is used only if all others are far too large. */
  formsFor(room: Size): { readonly forms: readonly [Form, ...Form[]]; readonly last?: Form }
  build(form: Form): Data
}

interface Choice<Form> {
  readonly form: Form
  /** Undefined for a list. */
  readonly layout: Layout | undefined
}

/** What is on the screen. */
export interface Arrangement<Data> {
  readonly graph: Data
  readonly layout: Layout | undefined
  /** Changes with each new layout. */
  readonly stamp: string
  /** Present if traffic has added something since the layout. */
  readonly arrange: (() => void) | undefined
}

async function choose<Form>(
  drawable: Drawable<Form, GraphData>,
  room: Size,
): Promise<Choice<Form>> {
  const { forms, last } = drawable.formsFor(room)
  const attempt = async (form: Form, direction: 'RIGHT' | 'DOWN') => {
    const graph = drawable.build(form)
    const isSparse =
      direction === 'RIGHT' && graph.nodes.filter(({ kind }) => kind === '').length < 8
    const layout = await layOut(graph, direction, isSparse ? Math.round(room.width / 14) : 26)
    return { form, layout, scale: fitScale(layout, room) }
  }
  if (room.width <= limits.phoneWidth) {
    const [form] = forms
    const drawn =
      drawable.build(form).nodes.length <= limits.phoneBoxes && (await attempt(form, 'DOWN'))
    return drawn && drawn.scale >= scaleMin ? drawn : { form, layout: undefined }
  }
  let best = await attempt(forms[0], 'RIGHT')
  for (const direction of ['RIGHT', 'DOWN'] as const)
    for (const form of direction === 'RIGHT' ? forms.slice(1) : forms) {
      if (best.scale >= scaleMin) return best
      const next = await attempt(form, direction)
      if (next.scale >= Math.min(scaleMin, best.scale * 1.15)) best = next
    }
  return last && best.scale < scaleMin * limits.pannable ? attempt(last, 'RIGHT') : best
}

/** Returns the current arrangement. The previous one stays until the next is ready. */
export function useArrangement<Form, Data extends GraphData>(
  drawable: Drawable<Form, Data>,
  room: Size,
): Arrangement<Data> | Error | undefined {
  const [round, setRound] = useState(0)
  const stamp = JSON.stringify([drawable.key, room.width, round])
  const [choice, setChoice] = useState<(Choice<Form> & { stamp: string }) | Error>()
  const shown = useRef<Arrangement<Data>>(undefined)
  useEffect(() => {
    let isCurrent = room.width > 0
    if (isCurrent)
      choose(drawable, room).then(
        (chosen) => isCurrent && setChoice({ ...chosen, stamp }),
        (error) => isCurrent && setChoice(new Error(error.message)),
      )
    return () => {
      isCurrent = false
    }
  }, [stamp])
  if (choice instanceof Error) return choice
  if (choice?.stamp !== stamp) return shown.current
  const graph = drawable.build(choice.form)
  const arrange = () => setRound(round + 1)
  const placed = shown.current?.stamp === stamp ? shown.current.layout : choice.layout
  const added = graph.edges.filter((edge) => choice.layout?.paths.has(edgeId(edge)) === false)
  // A frame cannot grow, and a layout from the first packets of an application says little about it.
  const isOutgrown =
    added.length > Math.max(2, graph.edges.length / 2) ||
    graph.nodes.some(({ id, parent }) => parent !== undefined && placed?.boxes.has(id) === false)
  if (isOutgrown) arrange()
  else {
    const layout = placed && withAdditions(placed, graph)
    shown.current = { graph, layout, stamp, arrange: added.length > 0 ? arrange : undefined }
  }
  return shown.current
}
