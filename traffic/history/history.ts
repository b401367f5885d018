/** A bounded history of connections with resolved names, which is persisted across restarts. */

import type { FlowContainer } from '../../api/inspect-view.ts'
import { fromJsonLines, LineFile, readIfExists } from '../../files/file.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { largest } from '../../runtime/offenders.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import type { Direction } from '../../topology/policy/entry.ts'
import { fieldsOf } from '../../values/fields.ts'

/** The limits of a history. */
export const limits = {
  /** The number of connections. The longest-idle one is evicted first. */
  kept: 2_000,
  /** Beyond this number, the container with the most connections loses its own instead. */
  share: 250,
  keptMs: 7 * 24 * 3_600_000,
  /** The delay before further packets of an active connection are written. A crash loses only their count. */
  repeatMs: 600_000,
  /** The time by which a line may be ahead of the clock. */
  aheadMs: 1_000,
} as const

/** The connections from one client to one port of a server that had the same verdict. */
export interface FlowLine {
  /** The container name or the address, or `several` in an aggregated record. */
  readonly from: string
  readonly to: string
  /** Present for an end that is a container. The lines of earlier releases lack them. */
  readonly fromContainer?: FlowContainer
  readonly toContainer?: FlowContainer
  /** The addresses. They are empty in an aggregated record. */
  readonly src: string
  readonly dst: string
  readonly protocol: string
  /** The destination port, or 0 if there is none. */
  readonly port: number
  /** `observed` means that the traffic passed because the denying group is in observe mode. */
  readonly verdict: 'passed' | 'refused' | 'observed'
  /** The text of the deny reason, or empty. */
  readonly cause: string
  /** The code of `cause`: that of a `DenyReason`, or else of a drop reason. */
  readonly causeCode?: string
  /** The lists that deny the connection, or that would deny it outside observe mode. */
  readonly deniedBy?: Direction[]
  /** Set for a denial that the current lists would no longer make. It is never stored. */
  readonly isFixed?: true
  /** Set for a denial of an address whose DNS answer had expired. */
  readonly isExpired?: true
  /** The entry that the ingress list lacks, if the client has used a published port of its own host. */
  readonly ingressEntry?: string
  /**
   * The names that the client has resolved to `dst`, the most recent first. The packets do not show which of them
   * it has meant, except by `serverName`. With the protocol `dns`, this is the name of a denied lookup.
   */
  readonly dnsNames?: string[]
  /** The TLS server name that the client has sent. */
  readonly serverName?: string
  /** The number of connections, if their start was read. */
  readonly connections?: number
  /** Set for the packets of such connections that cannot be attributed to one name. See server-names.ts. */
  readonly isUnattributed?: true
  /** The entries of ingress and egress lists that have allowed the connection, in words. */
  readonly allowedBy?: string
  /** The entries of `allowedBy`. */
  readonly allowingEntries?: { readonly direction: Direction; readonly entry: string }[]
  /** The estimated number of public addresses for which `internet` stands. That side's address is empty. */
  readonly peers?: number
  /** The client's packets. */
  readonly packets: number
  /** ISO 8601, UTC. */
  readonly first: string
  readonly last: string
}

const texts = ['from', 'to', 'src', 'dst', 'protocol', 'verdict', 'cause', 'first', 'last'] as const
const numbers = ['port', 'packets'] as const

/** The file of a history. */
export interface FlowHistorySettings {
  /** The name of the loop that writes the file. */
  readonly name: string
  readonly file: string
}

/** The most recent connections of one kind. */
export class FlowHistory {
  readonly #file: StateFile
  readonly #repeatLoop: Loop
  /** The longest-idle connection comes first, here and in each set of `#byOwner`. */
  readonly #flows = new Map<string, FlowLine>()
  readonly #byOwner = new Map<string, Set<string>>()
  /**
   * The packets that the file lacks. Loading adds up the lines of a connection, so they are appended: those in `#due`
   * at once, and the further packets of active connections after `limits.repeatMs`.
   */
  readonly #unsaved = new Map<string, FlowLine>()
  readonly #due = new Set<string>()

  constructor(scope: Scope, { name, file }: FlowHistorySettings) {
    const lines = new LineFile(file, limits.kept)
    this.#file = new StateFile(scope, {
      name,
      what: 'the traffic history',
      file,
      load: () => {
        const { values, damaged } = fromJsonLines(readIfExists(file) ?? '', isFlow)
        if (damaged > 0) scope.warn(`skipped ${damaged} malformed lines of ${file}`)
        const newer = this.#oldestFirst()
        this.#flows.clear()
        this.#byOwner.clear()
        for (const flow of [...values, ...newer]) this.#merge(flow)
      },
      save: () => {
        let written = [...this.#due]
        lines.write(
          written.flatMap((name) => this.#unsaved.get(name) ?? []),
          () => {
            written = [...this.#unsaved.keys()]
            return this.#oldestFirst()
          },
        )
        for (const name of written) this.#unsaved.delete(name)
        this.#due.clear()
      },
    })
    const saveAll = () => {
      this.#due.clear()
      for (const name of this.#unsaved.keys()) this.#due.add(name)
      if (this.#due.size > 0) this.#file.saveWithin(0)
    }
    this.#repeatLoop = scope.loop({ name: `${name}-counts`, firstMs: idle, pass: saveAll })
    scope.onClose(saveAll)
  }

  /** Returns the connections, the most recently updated first. */
  list(): readonly FlowLine[] {
    const oldest = new Date(Date.now() - limits.keptMs).toISOString()
    return [...this.#flows.values()].reverse().filter(({ last }) => last > oldest)
  }

  /** Adds the new packets of a connection, and returns its updated record. */
  add(added: FlowLine): FlowLine {
    const name = nameOf(added)
    // The first packets of a line belong to a connection, even if it has started earlier.
    const isUncounted = added.isUnattributed && added.connections === 0 && !this.#flows.has(name)
    const flow = isUncounted ? { ...added, connections: 1 } : added
    const unsaved = sumOf(this.#unsaved.get(name), flow)
    this.#unsaved.delete(name)
    this.#unsaved.set(name, unsaved)
    const idleMs = Date.parse(flow.last) - Date.parse(this.#flows.get(name)?.last ?? '')
    if (idleMs < limits.repeatMs) this.#repeatLoop.within(limits.repeatMs)
    else {
      this.#due.add(name)
      this.#file.saveWithin(0)
    }
    return this.#merge(flow)
  }

  #oldestFirst(): readonly FlowLine[] {
    return [...this.#flows.values()]
  }

  #merge(flow: FlowLine): FlowLine {
    const name = nameOf(flow)
    const updated = sumOf(this.#flows.get(name), flow)
    this.#remove(name)
    if (this.#flows.size >= limits.kept) this.#evict()
    this.#flows.set(name, updated)
    const owner = ownerOf(flow)
    this.#byOwner.set(owner, (this.#byOwner.get(owner) ?? new Set()).add(name))
    return updated
  }

  #evict(): void {
    const [oldest = ''] = largest(this.#byOwner, limits.share)?.[1] ?? this.#flows.keys()
    this.#remove(oldest)
    this.#unsaved.delete(oldest)
    this.#due.delete(oldest)
  }

  #remove(name: string): void {
    const flow = this.#flows.get(name)
    if (flow === undefined) return
    this.#flows.delete(name)
    const names = this.#byOwner.get(ownerOf(flow))
    if (names?.delete(name) === true && names.size === 0) this.#byOwner.delete(ownerOf(flow))
  }
}

/** Returns whether a line is from before the clock was set back. It must not hide later ones. */
export function isAhead({ last }: FlowLine): boolean {
  return Date.parse(last) > Date.now() + limits.aheadMs
}

function sumOf(before: FlowLine | undefined, flow: FlowLine): FlowLine {
  if (before === undefined) return flow
  const last = before.last > flow.last && !isAhead(before) ? before.last : flow.last
  // The last packets of a container can be reported after its labels are forgotten.
  const { fromContainer, toContainer } = before
  const ends = { ...(fromContainer && { fromContainer }), ...(toContainer && { toContainer }) }
  const packets = before.packets + flow.packets
  const sum = { ...ends, ...flow, first: before.first, last, packets }
  if (flow.connections === undefined) return sum
  return { ...sum, connections: (before.connections ?? 0) + flow.connections }
}

/** Returns the container whose share a connection uses. Clients without a name share that of their server. */
function ownerOf({ from, src, to, peers }: FlowLine): string {
  return from === src || (src === '' && peers !== undefined) ? `to ${to}` : `from ${from}`
}

function isFlow(value: unknown): value is FlowLine {
  const fields = fieldsOf(value)
  const hasTexts = texts.every((name) => typeof fields[name] === 'string')
  return hasTexts && numbers.every((name) => Number.isFinite(fields[name]))
}

/** Returns the key under which repeated connections are combined. */
function nameOf(flow: FlowLine): string {
  const { from, to, src, dst, protocol, port, verdict, cause, serverName, isUnattributed } = flow
  // The name of the server may change when the route of a hello arrives.
  const server = flow.connections === undefined ? [to] : [serverName, isUnattributed]
  return [from, ...server, src, dst, protocol, port, verdict, cause].join('\n')
}
