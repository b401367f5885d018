/** Sets of TCP or UDP ports, as lists of ranges. */

/** Ports from `first` to `last`; none if `last` is the lower one. */
export interface Span {
  readonly first: number
  readonly last: number
}

/** How many ports there are in spans that do not overlap. */
export function countPorts(spans: readonly Span[]): number {
  return spans.reduce((sum, { first, last }) => sum + last - first + 1, 0)
}

/** What of the spans lies in a range, in their order. */
export function within(spans: readonly Span[], range: Span): Span[] {
  return spans
    .map(({ first, last }) => ({
      first: Math.max(first, range.first),
      last: Math.min(last, range.last),
    }))
    .filter(({ first, last }) => first <= last)
}

/** The same ports in ascending order, in as few spans as can be. */
export function joined(spans: readonly Span[]): Span[] {
  const all: { first: number; last: number }[] = []
  for (const { first, last } of [...spans].sort((a, b) => a.first - b.first)) {
    if (first > last) continue
    const before = all.at(-1)
    if (before !== undefined && first <= before.last + 1) before.last = Math.max(before.last, last)
    else all.push({ first, last })
  }
  return all
}

/** What is left of the spans, in their order, without the ports of `cuts`. */
export function without(spans: readonly Span[], cuts: readonly Span[]): Span[] {
  const sorted = joined(cuts)
  const left: Span[] = []
  for (const span of spans) {
    let { first } = span
    for (const cut of sorted) {
      if (cut.first > span.last) break
      if (cut.first > first) left.push({ first, last: cut.first - 1 })
      first = Math.max(first, cut.last + 1)
    }
    if (first <= span.last) left.push({ first, last: span.last })
  }
  return left
}

/** At most `count` spans that have all these ports: the narrowest gaps between them are closed. */
export function covering(spans: readonly Span[], count: number): Span[] {
  const all = joined(spans)
  if (all.length <= count) return all
  const gaps = without([{ first: all[0]?.first ?? 1, last: all.at(-1)?.last ?? 0 }], all)
  gaps.sort((a, b) => a.last - a.first - (b.last - b.first))
  return joined([...all, ...gaps.slice(0, all.length - count)])
}

/** The lowest `count` ports of ascending spans, in pieces of at most `size`. */
export function piecesOf(spans: readonly Span[], count: number, size: number): Span[] {
  const pieces: Span[] = []
  let left = count
  for (const span of spans)
    for (let { first } = span; first <= span.last && left > 0; first += size) {
      const last = Math.min(span.last, first + Math.min(size, left) - 1)
      pieces.push({ first, last })
      left -= last - first + 1
    }
  return pieces
}
