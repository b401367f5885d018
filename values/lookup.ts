/** Lookups by a key that may be absent, such as an optional reference. */

/** Returns the value for a key, or undefined without a key. */
export function valueAt<Key, Value>(
  map: { get(key: Key): Value | undefined },
  key: NoInfer<Key> | undefined,
): Value | undefined {
  return key === undefined ? undefined : map.get(key)
}

/** Returns whether there is a key, and a list, set or map has it. */
export function contains(
  keys: readonly string[] | { has(key: string): boolean },
  key: string | undefined,
): boolean {
  return key !== undefined && ('has' in keys ? keys.has(key) : keys.includes(key))
}
