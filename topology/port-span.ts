/** Sets of TCP or UDP ports, as lists of ranges. */

/** The ports from `first` to `last` inclusive. The span is empty if `last` is less than `first`. */
export interface Span {
  readonly first: number
  readonly last: number
}

/** Returns the number of ports in disjoint spans. */
export function countPorts(spans: readonly Span[]): number {
  return spans.reduce((sum, { first, last }) => sum + last - first + 1, 0)
}

/** Returns the intersection of the spans with a range, in their original order. */
export function within(spans: readonly Span[], range: Span): Span[] {
  return spans
    .map(({ first, last }) => ({
      first: Math.max(first, range.first),
      last: Math.min(last, range.last),
    }))
    .filter(({ first, last }) => first <= last)
}

/** Sorts the spans, and merges those that overlap or are adjacent. */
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

/** Subtracts the `excluded` ports from the spans, and preserves their order. */
export function without(spans: readonly Span[], excluded: readonly Span[]): Span[] {
  const sorted = joined(excluded)
  const remaining: Span[] = []
  for (const span of spans) {
    let { first } = span
    for (const gap of sorted) {
      if (gap.first > span.last) break
      if (gap.first > first) remaining.push({ first, last: gap.first - 1 })
      first = Math.max(first, gap.last + 1)
    }
    if (first <= span.last) remaining.push({ first, last: span.last })
  }
  return remaining
}

/** Returns at most `count` spans that cover all the ports, by closing the narrowest gaps. */
export function covering(spans: readonly Span[], count: number): Span[] {
  const all = joined(spans)
  if (all.length <= count) return all
  const gaps = without([{ first: all[0]?.first ?? 1, last: all.at(-1)?.last ?? 0 }], all)
  gaps.sort((a, b) => a.last - a.first - (b.last - b.first))
  return joined([...all, ...gaps.slice(0, all.length - count)])
}

/** Returns the lowest `count` ports of sorted spans, in pieces of at most `size` ports. */
export function piecesOf(spans: readonly Span[], count: number, size: number): Span[] {
  const pieces: Span[] = []
  let remaining = count
  for (const span of spans)
    for (let { first } = span; first <= span.last && remaining > 0; first += size) {
      const last = Math.min(span.last, first + Math.min(size, remaining) - 1)
      pieces.push({ first, last })
      remaining -= last - first + 1
    }
  return pieces
}
