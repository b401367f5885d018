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
