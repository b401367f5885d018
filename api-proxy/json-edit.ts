/** Replacement of the ports in the text of a response. Encoding the parsed JSON would round 64-bit integers. */

interface Token {
  readonly text: string
  readonly index: number
}

/**
 * Yields each string, with its colon if it is a key, each bracket, and null. One expression for a whole string would
 * overflow the stack on a label with millions of escapes.
 */
function* tokensOf(json: string): Generator<Token> {
  const start = /["[\]{}]|null/g
  const inString = /\\.|"(?:\s*:)?/g
  for (let found = start.exec(json); found !== null; found = start.exec(json)) {
    if (found[0] === '"') {
      inString.lastIndex = start.lastIndex
      let end = inString.exec(json)
      while (end?.[0].startsWith('\\')) end = inString.exec(json)
      if (end === null) return
      start.lastIndex = inString.lastIndex
    }
    yield { text: json.slice(found.index, start.lastIndex), index: found.index }
  }
}

/**
 * Replaces the value of `Ports` in each container of a valid JSON text. A container whose replacement is undefined
 * is unchanged. The key is at depth 2 in both responses, in a list's items and in `NetworkSettings`, and the keys
 * that users choose, such as labels, are deeper.
 */
export function replacePorts(json: string, replacements: readonly (object | undefined)[]): string {
  const isList = json.trimStart().startsWith('[')
  let result = ''
  let copied = 0
  let depth = 0
  let container = isList ? -1 : 0
  let valueStart: number | undefined
  for (const { text, index } of tokensOf(json)) {
    if (text === '{' || text === '[') depth++
    else if (text === '}' || text === ']') depth--
    if (depth !== 2) continue
    if (valueStart !== undefined) {
      result += json.slice(copied, valueStart) + JSON.stringify(replacements[container])
      copied = index + text.length
      valueStart = undefined
    } else if (text === '{' && isList) container++
    else if (/^"Ports"\s*:$/.test(text) && replacements[container] !== undefined)
      valueStart = index + text.length
  }
  return result + json.slice(copied)
}
