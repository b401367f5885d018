/** Returns the 32-bit FNV-1a hash of a text. Unlike a tag, it is equal in all agents and across restarts. */
export function hashText(text: string, start = 0x811c_9dc5): number {
  let hash = start
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x0100_0193)
  return hash >>> 0
}
