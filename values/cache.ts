/** Caching of results that are derived from immutable objects. */

/** Returns a function that computes its result once for each object, and keeps it for as long as the object lives. */
export function cachedByIdentity<K extends object, V>(compute: (key: K) => V): (key: K) => V {
  const values = new WeakMap<K, V>()
  return (key) => {
    let value = values.get(key)
    if (value === undefined) {
      value = compute(key)
      values.set(key, value)
    }
    return value
  }
}

/**
 * Returns a function that finds the items of a list by a key. The index is built once for each list, and a store
 * returns the same list until an object of its kind changes.
 */
export function indexed<T>(
  keysOf: (item: T) => readonly (string | undefined)[],
): (list: readonly T[], key: string) => readonly T[] {
  const indexOf = cachedByIdentity((list: readonly T[]) => {
    const index = new Map<string | undefined, T[]>()
    for (const item of list)
      for (const key of new Set(keysOf(item))) {
        const items = index.get(key)
        if (items !== undefined) items.push(item)
        else if (key !== undefined) index.set(key, [item])
      }
    return index
  })
  return (list, key) => indexOf(list).get(key) ?? []
}
