/** A window on a drawing, which pans and zooms with the pointer, the wheel, two fingers and buttons. */
import type { ComponentChildren } from 'preact'
import { useRef, useState } from 'preact/hooks'
import type { Size } from './layout.ts'

const limits = { zoomMax: 3, fitMax: 1.15, step: 1.4, dragPixels: 4 } as const

/** The drawing's scale, and the position of its corner in the window. */
interface Camera {
  readonly scale: number
  readonly x: number
  readonly y: number
}

interface Point {
  readonly x: number
  readonly y: number
}

interface ViewportProps {
  readonly name: string
  readonly content: Size
  readonly frame: Size
  readonly children: ComponentChildren
}

/** Returns the scale at which a drawing fills a window. */
export function fitScale(content: Size, frame: Size): number {
  return Math.min(limits.fitMax, frame.width / content.width, frame.height / content.height)
}

function useCamera(content: Size, frame: Size) {
  const scale = fitScale(content, frame)
  const fitted = {
    scale,
    x: (frame.width - content.width * scale) / 2,
    y: (frame.height - content.height * scale) / 2,
  }
  // Until the user moves it, the camera follows the drawing as that grows.
  const [moved, setMoved] = useState<Camera>()
  const zoom = (factor: number, at: Point = { x: frame.width / 2, y: frame.height / 2 }) =>
    setMoved((from = fitted) => {
      const next = Math.min(limits.zoomMax, Math.max(scale, from.scale * factor))
      const ratio = next / from.scale
      return { scale: next, x: at.x - (at.x - from.x) * ratio, y: at.y - (at.y - from.y) * ratio }
    })
  const pan = (dx: number, dy: number) =>
    setMoved((from = fitted) => ({ ...from, x: from.x + dx, y: from.y + dy }))
  return { camera: moved ?? fitted, zoom, pan, fit: () => setMoved(undefined) }
}

/** Renders the window and its buttons. */
export function Viewport({ name, content, frame, children }: ViewportProps) {
  const { camera, zoom, pan, fit } = useCamera(content, frame)
  const svg = useRef<SVGSVGElement>(null)
  const pointers = useRef(new Map<number, Point>()).current
  const dragged = useRef(0)
  const pointOf = ({ clientX, clientY }: MouseEvent): Point => {
    const { left = 0, top = 0 } = svg.current?.getBoundingClientRect() ?? {}
    return { x: clientX - left, y: clientY - top }
  }
  const release = ({ pointerId }: PointerEvent) => pointers.delete(pointerId)
  const events = {
    onWheel(event: WheelEvent) {
      event.preventDefault()
      zoom(Math.exp(-event.deltaY / 400), pointOf(event))
    },
    onPointerDown(event: PointerEvent) {
      pointers.set(event.pointerId, pointOf(event))
      dragged.current = 0
    },
    onPointerMove(event: PointerEvent) {
      const [from, to] = [pointers.get(event.pointerId), pointOf(event)]
      if (from === undefined) return
      const other = [...pointers.values()].find((one) => one !== from)
      const distance = (one: Point, to: Point) => Math.hypot(one.x - to.x, one.y - to.y)
      pointers.set(event.pointerId, to)
      dragged.current += distance(from, to)
      if (other === undefined) pan(to.x - from.x, to.y - from.y)
      else zoom(distance(other, to) / (distance(other, from) || 1), other)
    },
    onPointerUp: release,
    onPointerCancel: release,
    onPointerLeave: release,
    onDragStart: (event: Event) => event.preventDefault(),
    // A drag that ends on a link does not follow it. A click from the keyboard has no detail.
    onClickCapture(event: MouseEvent) {
      if (event.detail > 0 && dragged.current > limits.dragPixels) event.preventDefault()
    },
  }
  return (
    <>
      <svg ref={svg} width={frame.width} height={frame.height} aria-label={name} {...events}>
        <g transform={`translate(${camera.x} ${camera.y}) scale(${camera.scale})`}>{children}</g>
      </svg>
      <div class="zoom">
        <button type="button" aria-label="Zoom in" onClick={() => zoom(limits.step)}>
          +
        </button>
        <button type="button" aria-label="Zoom out" onClick={() => zoom(1 / limits.step)}>
          −
        </button>
        <button type="button" onClick={fit}>
          Fit
        </button>
      </div>
    </>
  )
}
