/** Replacement of the ports in the text of a response. Encoding the parsed JSON would round 64-bit integers. */
import { findNodeAtLocation, parseTree } from 'jsonc-parser'

/**
 * Replaces the value of `Ports` in each container of a valid JSON text, which is a listing or an inspection. A
 * container whose replacement is undefined is unchanged. The library's `modify` would parse the text each time.
 */
export function replacePorts(json: string, replacements: readonly (object | undefined)[]): string {
  const tree = replacements.some(Boolean) ? parseTree(json) : undefined
  if (tree === undefined) return json
  let result = ''
  let copied = 0
  for (const [at, replacement] of replacements.entries()) {
    const ports = findNodeAtLocation(tree, [
      tree.type === 'array' ? at : 'NetworkSettings',
      'Ports',
    ])
    if (ports === undefined || replacement === undefined) continue
    result += json.slice(copied, ports.offset) + JSON.stringify(replacement)
    copied = ports.offset + ports.length
  }
  return result + json.slice(copied)
}
