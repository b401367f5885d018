/** The argument of `--since`, in the forms that Docker accepts. */

/** An invalid argument of `--since`. */
export class SinceError extends Error {
  override readonly name = 'SinceError'
  readonly code = 'INVALID_REQUEST'
}

const unitsMs: Readonly<Record<string, number>> = { s: 1e3, m: 6e4, h: 36e5, d: 864e5 }
const durationPart = /(\d+(?:\.\d+)?)([smhd])/g
const timestamp =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|UTC|[+-]\d\d:\d\d)?)?$/i

/**
 * Returns the time in milliseconds for a duration before `nowMs` (`1h30m`), an ISO 8601 time or a Unix time. A
 * time without a zone is UTC, like the times in the output.
 * @throws SinceError
 */
export function parseSince(text: string, nowMs: number): number {
  const trimmed = text.trim()
  const found = beforeNow(trimmed.toLowerCase(), nowMs) ?? absolute(trimmed)
  if (found !== undefined) return found
  throw new SinceError(
    `invalid time ${JSON.stringify(text.slice(0, 40))}; use a duration such as 10m or 1h30m, ` +
      'or a time such as 2026-01-31T08:00:00Z',
  )
}

function beforeNow(text: string, nowMs: number): number | undefined {
  if (text === '' || text.replace(durationPart, '') !== '') return undefined
  let totalMs = 0
  for (const [, count, unit = ''] of text.matchAll(durationPart))
    totalMs += Number(count) * (unitsMs[unit] ?? 0)
  return Math.max(0, Math.floor(nowMs - totalMs))
}

function absolute(text: string): number | undefined {
  // A shorter number is more likely a duration without its unit than a time in the 1970s.
  if (/^(0|\d{9,10})(\.\d+)?$/.test(text)) return Math.floor(Number(text) * 1000)
  const [, date, time = '00:00', zone = 'Z'] = timestamp.exec(text) ?? []
  const timeMs = Date.parse(`${date}T${time}${/^[+-]/.test(zone) ? zone : 'Z'}`)
  if (date === undefined || Number.isNaN(timeMs)) return undefined
  // Date.parse turns February 31 into a day in March.
  return new Date(`${date}T00:00Z`).toISOString().startsWith(date) ? timeMs : undefined
}
