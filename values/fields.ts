/** Access to values whose shape is unknown, such as parsed JSON and caught errors. */

type Fields = Readonly<Record<string, unknown>>

function hasFields(value: unknown): value is Fields {
  return typeof value === 'object' && value !== null
}

/** Returns the fields of an object, and none for any other value. The caller must check the type of each. */
export function fieldsOf(value: unknown): Fields {
  return hasFields(value) ? value : {}
}
