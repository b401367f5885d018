/** A bounded history of connections with resolved names, which is persisted across restarts. */

import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'

const log = createDebug('midonet:flows')

/** The limits of a history. */
export const limits = {
  /** The number of connections. The longest-idle one is evicted first. */
  kept: 2_000,
  keptMs: 7 * 24 * 3_600_000,
} as const

/** The connections from one client to one port of a server that had the same verdict. */
export interface FlowLine {
  /** The container name or the address, or `several` in an aggregated record. */
  readonly from: string
  readonly to: string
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
  /** The code of `cause`: that of a `DenyReason`, or else of a drop reason. Older files lack it. */
  readonly causeCode?: string
  /**
   * The names that the client has resolved to `dst`, the most recent first. The packets do not show which of them
   * it has meant. With the protocol `dns`, this is the name of a denied lookup.
   */
  readonly dnsNames?: string[]
  /** The entries of ingress and egress lists that have allowed the connection, in words. */
  readonly allowedBy?: string
  /** The client's packets. */
  readonly packets: number
  /** ISO 8601, UTC. */
  readonly first: string
  readonly last: string
}

const texts = ['from', 'to', 'src', 'dst', 'protocol', 'verdict', 'cause', 'first', 'last'] as const
const numbers = ['port', 'packets'] as const

/** The most recent connections of one kind. */
export class FlowHistory {
  readonly #file: string
  readonly #writeMs: number
  /** The most recently updated connection comes last. */
  readonly #flows = new Map<string, FlowLine>()
  #timer: NodeJS.Timeout | undefined
  #problem = ''

  /** `writeMs` is the maximum delay before a change is written to the file. */
  constructor(file: string, writeMs: number) {
    this.#file = file
    this.#writeMs = writeMs
    for (const flow of readFlows(file)) this.#flows.set(nameOf(flow), flow)
  }

  list(): readonly FlowLine[] {
    const oldest = new Date(Date.now() - limits.keptMs).toISOString()
    return [...this.#flows.values()].filter(({ last }) => last > oldest).reverse()
  }

  /** Adds the new packets of a connection, and returns its updated record. */
  add(flow: FlowLine): FlowLine {
    const name = nameOf(flow)
    const before = this.#flows.get(name)
    const updated =
      before === undefined
        ? flow
        : {
            ...flow,
            first: before.first,
            last: before.last > flow.last ? before.last : flow.last,
            packets: before.packets + flow.packets,
          }
    this.#flows.delete(name)
    this.#flows.set(name, updated)
    for (const oldest of this.#flows.keys()) {
      if (this.#flows.size <= limits.kept) break
      this.#flows.delete(oldest)
    }
    this.#timer ??= setTimeout(() => this.#write(), this.#writeMs)
    return updated
  }

  /** Writes pending changes to the file. */
  close(): void {
    if (this.#timer === undefined) return
    clearTimeout(this.#timer)
    this.#write()
  }

  #write(): void {
    this.#timer = undefined
    const file = this.#file
    const text = [...this.#flows.values()].map((flow) => `${JSON.stringify(flow)}\n`).join('')
    try {
      writeFileSync(`${file}.new`, text, { mode: 0o600 })
      renameSync(`${file}.new`, file)
      this.#problem = ''
    } catch (error) {
      rmSync(`${file}.new`, { force: true })
      const problem = errorMessage(error)
      if (problem !== this.#problem)
        console.error(`midonet: cannot save the traffic history: ${problem}`)
      this.#problem = problem
    }
  }
}

/** Reads the file of the previous agent. Malformed lines are skipped. */
function readFlows(file: string): readonly FlowLine[] {
  let text: string
  try {
    text = readFileSync(file, 'utf8')
  } catch {
    return []
  }
  return text.split('\n').flatMap((line) => {
    const flow = line === '' ? undefined : readFlow(line)
    if (flow === undefined && line !== '') log('%s: skipped a malformed line', file)
    return flow === undefined ? [] : [flow]
  })
}

function readFlow(line: string): FlowLine | undefined {
  let value: object
  try {
    value = Object(JSON.parse(line))
  } catch {
    return undefined
  }
  const isText = texts.every((name) => typeof Reflect.get(value, name) === 'string')
  const isWhole = isText && numbers.every((name) => Number.isFinite(Reflect.get(value, name)))
  // The checks above have verified the type of every required field.
  return isWhole ? (value as FlowLine) : undefined
}

/** Returns the key under which repeated connections are combined. */
function nameOf({ from, to, src, dst, protocol, port, verdict, cause }: FlowLine): string {
  return [from, to, src, dst, protocol, port, verdict, cause].join('\n')
}
