/** The history of denied traffic with resolved names. It is persisted across restarts and feeds the flow log. */

import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import createDebug from 'debug'
import type { Denial } from '../../forwarder/observe/denials.ts'
import { errorMessage } from '../../text/error.ts'
import type { Reader } from '../../topology/store/store.ts'
import { denyReasonText, findDenyReason, protocolName } from './deny-reason.ts'
import { PeerNames } from './peer-name.ts'

const log = createDebug('midonet:flows')

/** The limits of the history. */
export const limits = {
  /** The number of connections. The longest-idle one is evicted first. */
  kept: 2_000,
  keptMs: 7 * 24 * 3_600_000,
  /** The maximum delay before a change is written to the file. */
  writeMs: 5_000,
} as const

/** A connection that was denied, or would have been outside observe mode. */
export interface DeniedFlow {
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
  readonly verdict: 'refused' | 'observed'
  /** The text of the deny reason. */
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

/** The dependencies of the history. */
export interface DeniedTrafficSettings {
  readonly file: string
  /** Returns undefined until the store is open. */
  readonly reader: () => Reader | undefined
  /** Returns the container names by endpoint id. */
  readonly names: () => ReadonlyMap<string, string>
  /** Receives each updated record and the number of new packets. */
  readonly onUpdate: (flow: DeniedFlow, packets: number) => void
}

/** The denied connections of this host. */
export class DeniedTraffic {
  readonly #settings: DeniedTrafficSettings
  /** The most recently denied connection comes last. */
  readonly #flows = new Map<string, DeniedFlow>()
  #timer: NodeJS.Timeout | undefined
  #problem = ''

  constructor(settings: DeniedTrafficSettings) {
    this.#settings = settings
    for (const flow of readFlows(settings.file)) this.#flows.set(nameOf(flow), flow)
  }

  /** Returns the flows, latest first, with only the fields that a host report stores. */
  list(): readonly DeniedFlow[] {
    return this.listWithCodes().map(({ causeCode: _, ...flow }) => flow)
  }

  /** Returns the flows, latest first. */
  listWithCodes(): readonly DeniedFlow[] {
    const oldest = new Date(Date.now() - limits.keptMs).toISOString()
    return [...this.#flows.values()].filter(({ last }) => last > oldest).reverse()
  }

  /** Adds a report from the forwarder. */
  add(denials: readonly Denial[]): void {
    const reader = this.#settings.reader()
    if (reader === undefined) return
    const ends = new PeerNames(reader, this.#settings.names())
    for (const denial of denials) this.#add(describe(denial, reader, ends))
    for (const name of this.#flows.keys()) {
      if (this.#flows.size <= limits.kept) break
      this.#flows.delete(name)
    }
    this.#timer ??= setTimeout(() => this.#write(), limits.writeMs)
  }

  /** Writes pending changes to the file. */
  close(): void {
    if (this.#timer === undefined) return
    clearTimeout(this.#timer)
    this.#write()
  }

  #add(flow: DeniedFlow): void {
    const name = nameOf(flow)
    const before = this.#flows.get(name)
    const now =
      before === undefined
        ? flow
        : { ...flow, first: before.first, packets: before.packets + flow.packets }
    this.#flows.delete(name)
    this.#flows.set(name, now)
    this.#settings.onUpdate(now, flow.packets)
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
        console.error(`midonet: cannot save the history of denied traffic: ${problem}`)
      this.#problem = problem
    }
  }
}

/** Reads the file of the previous agent. Malformed lines are skipped. */
function readFlows(file: string): readonly DeniedFlow[] {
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

function readFlow(line: string): DeniedFlow | undefined {
  let value: object
  try {
    value = Object(JSON.parse(line))
  } catch {
    return undefined
  }
  const isText = texts.every((name) => typeof Reflect.get(value, name) === 'string')
  const isWhole = isText && numbers.every((name) => Number.isFinite(Reflect.get(value, name)))
  // The checks above have verified the type of every required field.
  return isWhole ? (value as DeniedFlow) : undefined
}

/** Returns the key under which repeated denials are combined. */
function nameOf({ from, to, src, dst, protocol, port, verdict, cause }: DeniedFlow): string {
  return [from, to, src, dst, protocol, port, verdict, cause].join('\n')
}

function describe(denial: Denial, reader: Reader, ends: PeerNames): DeniedFlow {
  const { src, dst, protocol, port, reason, by, isObserved } = denial
  const cause = findDenyReason(reader, reason, by)
  const [from, to] = [
    { port: denial.from, address: src },
    { port: denial.to, address: dst },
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
    packets: denial.packets,
    first: new Date(denial.firstMs).toISOString(),
    last: new Date(denial.lastMs).toISOString(),
  }
}
