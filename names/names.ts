/** Resolution of ids to the names that users know. `Driver.names` builds the table. */
import { escapeControls } from '../text/escape.ts'

/** Network names by network id, and container names by endpoint id. */
export type Names = ReadonlyMap<string, string>

/**
 * Returns a table that calls `get` for each lookup. Only iteration calls `ids`, which may repeat an id and may
 * include ids without a name.
 */
export function lookUpNames(
  get: (id: string) => string | undefined,
  ids: () => Iterable<string>,
): Names {
  const all = () => {
    const names = new Map<string, string>()
    for (const id of ids()) {
      const name = get(id)
      if (name !== undefined) names.set(id, name)
    }
    return names
  }
  return {
    get,
    has: (id) => get(id) !== undefined,
    get size() {
      return all().size
    },
    forEach: (visit) => all().forEach(visit),
    keys: () => all().keys(),
    values: () => all().values(),
    entries: () => all().entries(),
    [Symbol.iterator]: () => all().entries(),
  }
}

/** The length to which Docker abbreviates an id. */
const shortIdLength = 12

/** Docker ids (64 hexadecimal digits, or the first 12), uplink ids (32 digits) and UUIDs. */
const idPattern =
  /\b([0-9a-f]{64}|[0-9a-f]{32}|[0-9a-f]{12}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\b/g

/** The ids of Swarm's networks and service objects. A task's name ends with such an id, so none is abbreviated. */
const swarmIdPattern = /\b(swarm:[0-9a-z]{25}:)?[0-9a-z]{25}(:tcp|:udp)?\b/g

/** The ids of the objects of the VIP label. */
const labelIdPattern = /\blabel:(?:[0-9a-f]{64}|[0-9a-f]{32})(:tcp|:udp)?\b/g

/** Returns the name of an object, or its abbreviated id if it has no known name. It is not escaped. */
export function displayName(id: string, names: Names): string {
  return names.get(id) ?? id.slice(0, shortIdLength)
}

/** Replaces each id in a text with its escaped name, and abbreviates the ids that have none. */
export function replaceIds(text: string, names: Names): string {
  return text
    .replace(labelIdPattern, (id) => escapedName(id, names) ?? id)
    .replace(idPattern, (id) => escapedName(id, names) ?? id.slice(0, shortIdLength))
    .replace(swarmIdPattern, (id) => escapedName(id, names) ?? id)
}

/** Like `replaceIds`, but ids without a name stay complete, so that they can be used in a command. */
export function replaceKnownIds(text: string, names: Names): string {
  return text.replace(idPattern, (id) => escapedName(id, names) ?? id)
}

function escapedName(id: string, names: Names): string | undefined {
  const name = findName(id, names)
  return name && escapeControls(name)
}

function findName(id: string, names: Names): string | undefined {
  if (id.length !== shortIdLength || names.has(id)) return names.get(id)
  for (const [fullId, name] of names) if (fullId.startsWith(id)) return name
  return undefined
}
