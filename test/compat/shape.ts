/** The parts of JSON output and metrics that programs depend on, as lists that can be compared. */

/** The keys whose values are codes. All other strings are free to change. */
const codeKeys = new Set([
  ...['code', 'causeCode', 'type', 'kind', 'action', 'result', 'outcome'],
  ...['mode', 'direction', 'device', 'protocol', 'what'],
])
/** The objects whose keys depend on the packets that happened to be dropped. */
const openObjects = /\.(drops|dropsByCode)$/

/** Returns the path and type of every value in a JSON document, such as `.networks[].mtu: number`. */
export function shapeOf(value: unknown, path = ''): readonly string[] {
  if (Array.isArray(value))
    return [`${path}: array`, ...value.flatMap((item) => shapeOf(item, `${path}[]`))]
  const own = `${path}: ${typeof value}`
  if (typeof value !== 'object' || value === null || openObjects.test(path)) return [own]
  return [own, ...Object.entries(value).flatMap(([key, field]) => shapeOf(field, `${path}.${key}`))]
}

/** Returns the path and value of every code in a JSON document, such as `.typedVerdict.code = reachable`. */
export function codesOf(value: unknown, path = ''): readonly string[] {
  if (Array.isArray(value)) return value.flatMap((item) => codesOf(item, `${path}[]`))
  if (typeof value !== 'object' || value === null) return []
  return Object.entries(value).flatMap(([key, field]) => {
    // The verdict of a trace is a sentence, and that of a flow is a code.
    const isCode = codeKeys.has(key) || (key === 'verdict' && path !== '')
    if (isCode && typeof field === 'string' && !path.endsWith('.attributes'))
      return [`${path}.${key} = ${field}`]
    return codesOf(field, `${path}.${key}`)
  })
}

/** Returns the distinct entries of `before` that `now` lacks. */
export function missingFrom(now: readonly string[], before: readonly string[]): readonly string[] {
  const present = new Set(now)
  return [...new Set(before)].filter((entry) => !present.has(entry))
}

/** Parses a text with one JSON document on each line. */
export function parseLines(text: string): readonly unknown[] {
  return text
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line))
}

/** Returns `NAME TYPE` for each metric in the Prometheus text format. */
export function metricTypesOf(text: string): readonly string[] {
  return text.match(/(?<=^# TYPE ).*/gm) ?? []
}

/** Returns `NAME{LABEL,…}` for each series in the Prometheus text format. */
export function metricLabelsOf(text: string): readonly string[] {
  const series = [...text.matchAll(/^(\w+)(\{.*\})? /gm)].map(([, name, pairs = '']) => {
    const labels = [...pairs.matchAll(/(\w+)="(?:[^"\\]|\\.)*"/g)].map(([, label]) => label)
    return `${name}{${labels.sort()}}`
  })
  return [...new Set(series)].sort()
}
