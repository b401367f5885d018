/**
 * Refused traffic by name: who wanted to reach whom, what refused it, how often. It is kept in a file, so
 * that it outlives the agent, and told to the flow log.
 */

import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import createDebug from 'debug'
import type { Refusal } from '../../forwarder/observe/denials.ts'
import { errorMessage } from '../../text/error.ts'
import type { Reader } from '../../topology/store/store.ts'
import { denyReasonText, findDenyReason, protocolName } from './deny-reason.ts'
import { EndNames } from './peer-name.ts'

const log = createDebug('midonet:flows')

export const limits = {
  /** Conversations kept; the one that was silent longest goes first. */
  kept: 2_000,
  keptMs: 7 * 24 * 3_600_000,
  /** How old the file may be when the agent is killed. */
  writeMs: 5_000,
} as const

/** A conversation that was refused, or would have been. */
export interface RefusedFlow {
  /** Containers by name, others by address; `several` for the many that are told together. */
  readonly from: string
  readonly to: string
  /** Addresses; empty for the many. */
  readonly src: string
  readonly dst: string
  readonly protocol: string
  /** The port that was asked for; 0 for what has none. */
  readonly port: number
  /** `observed` has passed: a group that only observes would have refused it. */
  readonly verdict: 'refused' | 'observed'
  /** What refuses it, in words. */
  readonly cause: string
  /** The code of `cause`: that of a `DenyReason`, or else of a drop reason. Older files lack it. */
  readonly causeCode?: string
  readonly packets: number
  /** ISO 8601, UTC. */
  readonly first: string
  readonly last: string
}

const texts = ['from', 'to', 'src', 'dst', 'protocol', 'verdict', 'cause', 'first', 'last'] as const
const numbers = ['port', 'packets'] as const

export interface RefusedTrafficSettings {
  readonly file: string
  /** Undefined until there is a store. */
  readonly reader: () => Reader | undefined
  /** Containers' names by the ids of their endpoints. */
  readonly names: () => ReadonlyMap<string, string>
  /** Hears each conversation as it is now, with the packets that came to it. */
  readonly told: (flow: RefusedFlow, packets: number) => void
}

export class RefusedTraffic {
  readonly #settings: RefusedTrafficSettings
  /** Those that were refused last come last. */
  readonly #flows = new Map<string, RefusedFlow>()
  #timer: NodeJS.Timeout | undefined
  #problem = ''

  constructor(settings: RefusedTrafficSettings) {
    this.#settings = settings
    for (const flow of readFlows(settings.file)) this.#flows.set(nameOf(flow), flow)
  }

  /** Returns the flows, latest first, with only the fields that a host report stores. */
  list(): readonly RefusedFlow[] {
    return this.listWithCodes().map(({ causeCode: _, ...flow }) => flow)
  }

  /** Returns the flows, latest first. */
  listWithCodes(): readonly RefusedFlow[] {
    const oldest = new Date(Date.now() - limits.keptMs).toISOString()
    return [...this.#flows.values()].filter(({ last }) => last > oldest).reverse()
  }

  /** Takes in what the forwarder tells. */
  hear(refusals: readonly Refusal[]): void {
    const reader = this.#settings.reader()
    if (reader === undefined) return
    const ends = new EndNames(reader, this.#settings.names())
    for (const refusal of refusals) this.#add(describe(refusal, reader, ends))
    for (const name of this.#flows.keys()) {
      if (this.#flows.size <= limits.kept) break
      this.#flows.delete(name)
    }
    this.#timer ??= setTimeout(() => this.#write(), limits.writeMs)
  }

  /** Writes down what is known. */
  close(): void {
    if (this.#timer === undefined) return
    clearTimeout(this.#timer)
    this.#write()
  }

  #add(flow: RefusedFlow): void {
    const name = nameOf(flow)
    const before = this.#flows.get(name)
    const now =
      before === undefined
        ? flow
        : { ...flow, first: before.first, packets: before.packets + flow.packets }
    this.#flows.delete(name)
    this.#flows.set(name, now)
    this.#settings.told(now, flow.packets)
  }

  #write(): void {
    this.#timer = undefined
    const { file } = this.#settings
    const text = [...this.#flows.values()].map((flow) => `${JSON.stringify(flow)}\n`).join('')
    try {
      writeFileSync(`${file}.new`, text, { mode: 0o600 })
      renameSync(`${file}.new`, file)
      this.#problem = ''
    } catch (error) {
      rmSync(`${file}.new`, { force: true })
      const problem = errorMessage(error)
      if (problem !== this.#problem)
        console.error(`midonet: refused traffic is not kept for the next agent: ${problem}`)
      this.#problem = problem
    }
  }
}

/** What an agent before this one has written; lines that cannot be read are passed over. */
function readFlows(file: string): readonly RefusedFlow[] {
  let text: string
  try {
    text = readFileSync(file, 'utf8')
  } catch {
    return []
  }
  return text.split('\n').flatMap((line) => {
    const flow = line === '' ? undefined : readFlow(line)
    if (flow === undefined && line !== '') log('%s: a line is not understood', file)
    return flow === undefined ? [] : [flow]
  })
}

function readFlow(line: string): RefusedFlow | undefined {
  let value: object
  try {
    value = Object(JSON.parse(line))
  } catch {
    return undefined
  }
  const isText = texts.every((name) => typeof Reflect.get(value, name) === 'string')
  const isWhole = isText && numbers.every((name) => Number.isFinite(Reflect.get(value, name)))
  // It has all fields, each of its kind.
  return isWhole ? (value as RefusedFlow) : undefined
}

/** What stays the same while a conversation is refused again and again. */
function nameOf({ from, to, src, dst, protocol, port, verdict, cause }: RefusedFlow): string {
  return [from, to, src, dst, protocol, port, verdict, cause].join('\n')
}

function describe(refusal: Refusal, reader: Reader, ends: EndNames): RefusedFlow {
  const { src, dst, protocol, port, reason, by, isObserved } = refusal
  const cause = findDenyReason(reader, reason, by)
  const [from, to] = [
    { port: refusal.from, address: src },
    { port: refusal.to, address: dst },
  ]
  return {
    from: ends.nameOf(from, to),
    to: ends.nameOf(to, from),
    src,
    dst,
    protocol: protocol === 0 ? '' : protocolName(protocol),
    port,
    verdict: isObserved ? 'observed' : 'refused',
    cause: denyReasonText(cause),
    causeCode: cause.code === 'other' ? cause.reason : cause.code,
    packets: refusal.packets,
    first: new Date(refusal.firstMs).toISOString(),
    last: new Date(refusal.lastMs).toISOString(),
  }
}
