/** The sizes of boxes and of their text, in the pixels of an unscaled drawing. */
import type { Node, Note } from './model.ts'

export interface Size {
  readonly width: number
  readonly height: number
}

export interface Point {
  readonly x: number
  readonly y: number
}

/** A rectangle with the position of its top left corner. */
export type Rectangle = Point & Size

/** The fonts of map.css. */
const fonts = { name: '14px system-ui, sans-serif', note: '13px system-ui, sans-serif' } as const
/** The scale at which the smaller font has 11 pixels. */
export const scaleMin = 0.85
export const box = { height: 42, flatHeight: 23, padding: 9, letters: 26, titleHeight: 34 } as const

const canvas = document.createElement('canvas').getContext('2d')

function widthOf(text: string, font: keyof typeof fonts): number {
  if (canvas === null) return 9 * text.length
  canvas.font = fonts[font]
  return canvas.measureText(text).width
}

/** Returns the first line of a box. */
export function titleOf({ name, kind }: Node): string {
  const half = box.letters / 2
  const short = name.length > box.letters ? `${name.slice(0, half)}…${name.slice(1 - half)}` : name
  return `${kind === 'frame' ? '▾ ' : kind === 'application' ? '▸ ' : ''}${short}`
}

/** Returns the size of a box, or the least size of a frame. */
export function sizeOf(node: Node): Size {
  const title = titleWidthOf(node)
  const notes = widthOf('n'.repeat(node.noteLength), 'note') * 0.92
  const isOneLine = node.kind === 'frame' || node.isFlat
  const width = isOneLine ? title + notes + box.padding : Math.max(title, notes)
  return {
    width: Math.ceil(width) + 2 * box.padding,
    height: node.isFlat ? box.flatHeight : box.height,
  }
}

function titleWidthOf(node: Node): number {
  return widthOf(`${titleOf(node)}${node.count ? ` ×${node.count}` : ''}`, 'name')
}

/** Returns the notes that fit into a box, and the number of the others. */
export function fittingNotes(node: Node, boxWidth: number): readonly Note[] {
  const { notes, isFlat } = node
  const width = boxWidth - (isFlat ? titleWidthOf(node) + box.padding : 0)
  const first = (count: number) => [
    ...notes.slice(0, count),
    ...(count < notes.length ? [{ text: `+${notes.length - count}` }] : []),
  ]
  const fits = (shown: readonly Note[]) =>
    widthOf(shown.map(({ text }) => text).join('  '), 'note') <= width - box.padding - 3
  for (let count = Math.min(notes.length, 8); count > 0; count--)
    if (fits(first(count))) return first(count)
  return notes.slice(0, 1)
}

/** Returns the scale at which a drawing fills a window. */
export function fitScale(content: Size, window: Size): number {
  return Math.min(1.4, window.width / content.width, window.height / content.height)
}
