/** The part of a drawing that its window shows. */
import { useLayoutEffect, useState } from 'preact/hooks'
import { fitScale, type Point, type Rectangle, type Size, scaleMin } from './shapes.ts'

const limits = { zoomMax: 3, margin: 24 } as const

/** The drawing's scale, and the position of its corner in the window. */
interface Camera extends Point {
  readonly scale: number
}

/** A drawing in a window. */
export interface Scene {
  /** The camera returns to its first view when this changes. */
  readonly stamp: string | undefined
  readonly content: Size
  readonly window: Size
  /** The width at the right of the window that something else takes. */
  readonly covered: number
  /** The box that must be in view. */
  readonly focus: Rectangle | undefined
}

/** Returns the camera and the functions that move it. The first view is never too small to read. */
export function useCamera({ stamp, content, window, covered, focus }: Scene) {
  const visible = { ...window, width: window.width - covered }
  const whole = fitScale(content, visible)
  const centered = (scale: number): Camera => ({
    scale,
    x: Math.max(0, (visible.width - content.width * scale) / 2),
    y: Math.max(0, (visible.height - content.height * scale) / 2),
  })
  const first = centered(Math.max(scaleMin, whole))
  const [moved, setMoved] = useState<Camera>()
  const camera = moved ?? first
  const pan = (dx: number, dy: number) =>
    setMoved((from = first) => ({ ...from, x: from.x + dx, y: from.y + dy }))
  const zoom = (factor: number, at: Point = { x: visible.width / 2, y: visible.height / 2 }) =>
    setMoved((from = first) => {
      const scale = Math.min(limits.zoomMax, Math.max(whole, from.scale * factor))
      const ratio = scale / from.scale
      return { scale, x: at.x - (at.x - from.x) * ratio, y: at.y - (at.y - from.y) * ratio }
    })
  /** Pans until a rectangle of the window is in view. */
  const reveal = ({ x, y, width, height }: Rectangle) => {
    const shift = (start: number, length: number, room: number) =>
      start < 0
        ? limits.margin - start
        : start + length > room
          ? Math.max(-start, room - limits.margin - start - length)
          : 0
    const dx = shift(x, width, visible.width)
    const dy = shift(y, height, visible.height)
    if (dx !== 0 || dy !== 0) pan(dx, dy)
  }
  useLayoutEffect(() => setMoved(undefined), [stamp, covered])
  useLayoutEffect(() => {
    if (focus === undefined) return
    // Its neighbors are on both sides, so a drawing that is too wide has the box in the middle.
    setMoved((from = first) => {
      const { scale } = from
      const center = (start: number, length: number, total: number, room: number) =>
        total * scale <= room + 1
          ? undefined
          : Math.min(0, Math.max(room - total * scale, room / 2 - (start + length / 2) * scale))
      const x = center(focus.x, focus.width, content.width, visible.width) ?? from.x
      return {
        scale,
        x,
        y: center(focus.y, focus.height, content.height, visible.height) ?? from.y,
      }
    })
  }, [focus])
  return { camera, visible, pan, zoom, reveal, fit: () => setMoved(centered(whole)) }
}
