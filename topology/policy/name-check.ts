/**
 * The ports on which an entry checks the TLS server name. This file also runs in the browser.
 *
 *   NAME, NAME:443, NAME:400-500   TCP port 443
 *   NAME:PORT[-PORT]/tls           all its ports
 *   NAME/tcp, NAME:443/tcp         none
 */
import { formatEntry, httpsPort, isHttpsName, type PolicyEntry, parseEntry } from './entry.ts'
import { isReference } from './list.ts'

/** The meaning of an egress list, which its endpoint records. Up to version 0.3.0, only `/tls` checked a name. */
export interface Meaning {
  readonly checksNames?: boolean | undefined
}

/** The meaning of a list whose container starts now. */
export const currentMeaning: Meaning = { checksNames: true }

/** Returns the TCP ports on which an entry checks the server name, if any. */
export function checkedPortsOf(entry: PolicyEntry, { checksNames }: Meaning): PolicyEntry['ports'] {
  if (entry.isTls) return entry.ports
  const isChecked = checksNames === true && !entry.isUnchecked && isHttpsName(entry)
  return isChecked ? { first: httpsPort, last: httpsPort } : undefined
}

/** Returns whether an entry checks the server name on a TCP port. */
export function checksPort(entry: PolicyEntry, meaning: Meaning, port: number): boolean {
  const checked = checkedPortsOf(entry, meaning)
  return checked !== undefined && checked.first <= port && port <= checked.last
}

/** Returns whether an entry allows nothing without a check. */
export function checksAll(entry: PolicyEntry, meaning: Meaning): boolean {
  const { ports } = entry
  return [ports?.first ?? 0, ports?.last ?? 0].every((port) => checksPort(entry, meaning, port))
}

/** Returns a word of an egress list as version 0.3.0 stores it. That version rejects `/tcp` after a port. */
export function earlierSpelling(word: string): string {
  if (isReference(word)) return word
  const { isUnchecked, ...entry } = parseEntry(word, 'egress')
  return isUnchecked ? formatEntry(entry) : word
}

/** Returns an egress list as it is stored with a meaning. */
export function spell(list: readonly string[], { checksNames }: Meaning): string[] {
  return checksNames === true ? [...list] : [...new Set(list.map(earlierSpelling))]
}
