/** JSON Merge Patch (RFC 7396). Null removes a key, objects are merged, and other values replace. */

/** Returns the patched value without changing either argument. `__proto__` is treated as an ordinary key. */
export function mergePatch(target: unknown, patch: unknown, depth = 0): unknown {
  // No valid object is this deep, so the schema will reject the remainder.
  if (!isObject(patch) || depth > depthMax) return patch
  const merged = new Map(isObject(target) ? Object.entries(target) : [])
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) merged.delete(key)
    else merged.set(key, mergePatch(merged.get(key), value, depth + 1))
  }
  return Object.fromEntries(merged)
}

const depthMax = 32

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
