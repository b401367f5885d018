/** The order in which people expect names and addresses. */

let collator: Intl.Collator | undefined

/** Sorts `web-2` before `web-10`. The collator is created on first use, because it loads the tables of ICU. */
export function compare(a: string, b: string): number {
  collator ??= new Intl.Collator('en', { numeric: true })
  return collator.compare(a, b)
}
