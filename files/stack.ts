/**
 * Stack traces with the positions in the source. Node.js can map them too, but it would keep the source maps of the
 * bundle in memory all the time.
 */
import { SourceMap } from 'node:module'
import { fileURLToPath } from 'node:url'
import { readIfExists } from './file.ts'

/** Returns the stack trace of a caught value. */
export function stackOf(error: unknown): string {
  const stack = (error instanceof Error && error.stack) || String(error)
  const maps = new Map<string, SourceMap | undefined>()
  return stack.replace(/(file:\S+\.js):(\d+):(\d+)/g, (position, url: string, line, column) => {
    if (!maps.has(url)) maps.set(url, readMap(url))
    const entry = maps.get(url)?.findEntry(Number(line) - 1, Number(column) - 1)
    if (entry === undefined || !('originalSource' in entry)) return position
    const { originalSource, originalLine, originalColumn } = entry
    return `${originalSource}:${originalLine + 1}:${originalColumn + 1}`
  })
}

function readMap(url: string): SourceMap | undefined {
  try {
    const text = readIfExists(`${fileURLToPath(url)}.map`)
    return text === undefined ? undefined : new SourceMap(JSON.parse(text))
  } catch {
    // The position in the bundle is still useful, and the trace is more important than this failure.
    return undefined
  }
}
