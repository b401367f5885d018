/** A graph in its window, with the details of the selected box beside it. On a phone, a large graph is a list. */
import type { ComponentChildren, RefObject } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { type Drawable, useArrangement } from './arrangement.ts'
import { Drawing } from './drawing.tsx'
import type { GraphData } from './model.ts'
import { fitScale, type Size, scaleMin } from './shapes.ts'
import { Tiles } from './tiles.tsx'
import { Viewport } from './viewport.tsx'

/** The bounds of the drawing's height, and the width of the details with their margin in map.css. */
const sizes = { heightMin: 360, inline: 480, margin: 28, details: 352 } as const

interface GraphProps<Form, Data extends GraphData> {
  readonly name: string
  readonly drawable: Drawable<Form, Data>
  /** Whether the graph takes the rest of the window's height. */
  readonly fillsWindow?: boolean
  readonly selected?: string | undefined
  readonly legend?: (graph: Data) => ComponentChildren
  readonly details?: (graph: Data) => ComponentChildren
}

function useRoom(element: RefObject<HTMLElement | null>, fillsWindow: boolean): Size {
  const [room, setRoom] = useState<Size>({ width: 0, height: 0 })
  useLayoutEffect(() => {
    const measure = () => {
      const { width = 0, top = 0 } = element.current?.getBoundingClientRect() ?? {}
      const rest = innerHeight - top - scrollY - sizes.margin
      setRoom({
        width: Math.floor(width),
        height: fillsWindow ? Math.max(sizes.heightMin, Math.floor(rest)) : sizes.inline,
      })
    }
    measure()
    addEventListener('resize', measure)
    return () => removeEventListener('resize', measure)
  }, [fillsWindow])
  return room
}

/** Renders the graph in a card. */
export function Graph<Form, Data extends GraphData>(props: GraphProps<Form, Data>) {
  const { name, drawable, fillsWindow = false, legend, details } = props
  const element = useRef<HTMLDivElement>(null)
  const room = useRoom(element, fillsWindow)
  const arrangement = useArrangement(drawable, room)
  if (arrangement instanceof Error)
    return (
      <p class="notice bad" role="alert">
        The map cannot be drawn: {arrangement.message}. Reload the page, or use the page Flows.
      </p>
    )
  const { graph, layout, stamp, arrange } = arrangement ?? {}
  const selected = graph?.nodes.find(({ id }) => id === props.selected)?.id
  const isBeside = selected !== undefined && !matchMedia('(max-width: 47rem)').matches
  const ownHeight = layout ? layout.height * Math.max(scaleMin, fitScale(layout, room)) : 0
  const height = fillsWindow ? room.height : Math.min(room.height, Math.ceil(ownHeight))
  return (
    <div class="card graph">
      <p class="legend">{graph && legend?.(graph)}</p>
      <div class="map" ref={element}>
        {graph && layout && (
          <Viewport
            name={name}
            stamp={stamp}
            content={layout}
            window={{ width: room.width, height }}
            covered={isBeside ? sizes.details : 0}
            focus={selected === undefined ? undefined : layout.boxes.get(selected)}
            arrange={arrange}
          >
            <Drawing graph={graph} layout={layout} selected={selected} />
          </Viewport>
        )}
        {graph && !layout && <Tiles graph={graph} selected={selected} />}
        {graph && selected !== undefined && details?.(graph)}
      </div>
    </div>
  )
}
