/** A window on a drawing, which pans and zooms with the pointer, the wheel, two fingers, keys and buttons. */
import type { ComponentChildren } from 'preact'
import { useRef } from 'preact/hooks'
import { type Scene, useCamera } from './camera.ts'
import type { Point } from './shapes.ts'

const limits = { step: 1.4, dragPixels: 4 } as const

const arrows: Readonly<Record<string, readonly [number, number]>> = {
  ArrowLeft: [60, 0],
  ArrowRight: [-60, 0],
  ArrowUp: [0, 60],
  ArrowDown: [0, -60],
}

interface ViewportProps extends Scene {
  readonly name: string
  readonly arrange: (() => void) | undefined
  readonly children: ComponentChildren
}

/** Renders the window and its buttons. */
export function Viewport({ name, arrange, children, ...scene }: ViewportProps) {
  const { camera, visible, zoom, pan, reveal, fit } = useCamera(scene)
  const svg = useRef<SVGSVGElement>(null)
  const pointers = useRef(new Map<number, Point>()).current
  const dragged = useRef(0)
  const pointOf = ({ clientX, clientY }: Pick<MouseEvent, 'clientX' | 'clientY'>): Point => {
    const { left = 0, top = 0 } = svg.current?.getBoundingClientRect() ?? {}
    return { x: clientX - left, y: clientY - top }
  }
  const release = ({ pointerId }: PointerEvent) => pointers.delete(pointerId)
  const events = {
    onKeyDown(event: KeyboardEvent) {
      const step = event.altKey ? undefined : arrows[event.key]
      if (step === undefined) return
      event.preventDefault()
      pan(...step)
    },
    onKeyUp({ key, target }: KeyboardEvent) {
      if (key !== 'Tab' || !(target instanceof Element)) return
      const { x: clientX, y: clientY, width, height } = target.getBoundingClientRect()
      reveal({ ...pointOf({ clientX, clientY }), width, height })
    },
    onWheel(event: WheelEvent) {
      event.preventDefault()
      zoom(Math.exp(-event.deltaY / 400), pointOf(event))
    },
    onPointerDown(event: PointerEvent) {
      pointers.set(event.pointerId, pointOf(event))
      dragged.current = 0
    },
    onPointerMove(event: PointerEvent) {
      const from = pointers.get(event.pointerId)
      const to = pointOf(event)
      if (from === undefined) return
      const other = [...pointers.values()].find((point) => point !== from)
      const distance = (a: Point, b: Point) => Math.hypot(a.x - b.x, a.y - b.y)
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
      <svg ref={svg} width={visible.width} height={visible.height} aria-label={name} {...events}>
        <g transform={`translate(${camera.x} ${camera.y}) scale(${camera.scale})`}>{children}</g>
      </svg>
      <Buttons arrange={arrange} zoom={zoom} fit={fit} />
    </>
  )
}

function Buttons({
  arrange,
  zoom,
  fit,
}: Pick<ViewportProps, 'arrange'> & Pick<ReturnType<typeof useCamera>, 'zoom' | 'fit'>) {
  return (
    <div class="zoom">
      {arrange && (
        <button type="button" title="Make room for the new connections" onClick={arrange}>
          Arrange
        </button>
      )}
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
  )
}
