/** One copy for equal strings. The id of a port occurs in six objects, and that of a host in thousands. */

/** V8 keeps the names of properties in a table that does not hold on to them, unlike a `Map`. */
const names: Record<string, true> = Object.create(null)

/** Returns the shared copy of a string. */
export function shared(text: string): string {
  // A number would be stored as an index.
  if (text.length < 11) return text
  names[text] = true
  const [copy = text] = Object.keys(names)
  delete names[text]
  return copy
}
