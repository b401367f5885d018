/** Replacement of the ports in the text of a response. Encoding the parsed JSON would round 64-bit integers. */

/** A string with its colon if it is a key, a bracket, or null. */
const token = /"[^"\\]*(?:\\.[^"\\]*)*"(?:\s*:)?|[[\]{}]|null/g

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
  for (const { 0: text, index } of json.matchAll(token)) {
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
