/**
 * The problem of a connection that was denied because it had no TLS server name. Its list seems to allow it, and the
 * client sees only a reset.
 */
import { LRUCache } from 'lru-cache'
import { displayName, type Names } from '../names/names.ts'
import { coversService } from '../policy/decision.ts'
import type { Problem } from '../problems/index.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Source } from '../runtime/trigger.ts'
import { matchesEntry } from '../topology/policy/cover.ts'
import {
  asUnchecked,
  formatEntry,
  matchesName,
  type PolicyEntry,
} from '../topology/policy/entry.ts'
import { policyInForce } from '../topology/policy/in-force.ts'
import { entriesOf } from '../topology/policy/list.ts'
import { checksPort } from '../topology/policy/name-check.ts'
import type { Reader } from '../topology/store/store.ts'
import type { Connection, TrafficEvents } from './connection.ts'
import { isListableName } from './entries.ts'

/** The limits of the record. A container chooses its destinations. */
export const limits = {
  /** The time after the last denial for which its problem shows. */
  shownMs: 3_600_000,
  /** The latest destinations of each container, and the latest containers. `midonet flows` has all denials. */
  destinations: 4,
  containers: 256,
} as const

/** A destination to which a client has sent no name. */
interface Denied {
  readonly name: string
  readonly port: number
  readonly atMs: number
}

/** The dependencies of `reportMissingNames`. */
export interface MissingNamesDependencies {
  readonly stream: Source<TrafficEvents>
  readonly reader: Reader
  readonly names: Names
}

/** Registers the problems. Each ends with its container, or when the list allows the connection. */
export function reportMissingNames(scope: Scope, dependencies: MissingNamesDependencies): void {
  const { stream, reader, names } = dependencies
  const denied = new LRUCache<string, readonly Denied[]>({ max: limits.containers })
  const note = ({ client, port, dnsNames }: Connection) => {
    const name = dnsNames.find(
      (known) => isListableName(known) && findChecking(reader, client.port, known, port),
    )
    if (name === undefined) return
    const others = denied.get(client.port)?.filter((one) => one.name !== name || one.port !== port)
    const all = [...(others ?? []), { name, port, atMs: scope.clock.now() }]
    denied.set(client.port, all.slice(-limits.destinations))
  }
  scope.watch({
    name: 'missing-server-names',
    source: stream,
    handle: ({ connections }) => connections.filter(lacksName).forEach(note),
    // The client's next attempt is noted again.
    resync: () => {},
  })
  scope.addProblems('the denials of TLS server names', () =>
    [...denied.entries()].flatMap(([endpoint, all]) =>
      all.flatMap(({ name, port, atMs }): Problem | [] => {
        const isRecent = scope.clock.now() - atMs < limits.shownMs
        const entry = isRecent && findChecking(reader, endpoint, name, port)
        if (!entry) return []
        const ports = { first: port, last: port }
        const needed = asUnchecked({ peer: { kind: 'dns', name }, protocol: 'tcp', ports })
        return {
          code: 'server-name-missing',
          container: displayName(endpoint, names),
          entry: formatEntry(entry),
          port,
          instead: formatEntry(needed),
          isReplaced: matchesEntry(needed, entry),
        }
      }),
    ),
  )
}

function lacksName({ verdict, cause, hello }: Connection): boolean {
  return verdict === 'denied' && cause?.reason === 'server-name' && hello?.name === ''
}

/** Returns an entry that checks the connections to a name, unless another one allows them without a check. */
function findChecking(
  reader: Reader,
  id: string,
  name: string,
  port: number,
): PolicyEntry | undefined {
  const endpoint = reader.get('endpoint', id)
  if (endpoint === undefined) return undefined
  const matching = entriesOf(policyInForce(reader, endpoint), 'egress').filter(
    (entry) =>
      entry.peer.kind === 'dns' &&
      matchesName(entry.peer.name, name) &&
      coversService(entry, 'tcp', port),
  )
  return matching.every((entry) => checksPort(entry, endpoint, port)) ? matching[0] : undefined
}
