/** Trace requests from the store, and the traces that they have recorded. */
import type { TraceRequest } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualBridge, VirtualPort, VirtualRouter, VirtualTrace } from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'
import { invalidateDevice } from './learned.ts'
import { compileChecks, fragmentsOf } from './rule.ts'

/** The limits of trace recording. */
export const limits = {
  /** The number of recorded traces across all requests. The oldest are discarded. */
  stories: 1000,
} as const

/** The recorded trace of one packet. */
export interface RecordedTrace {
  /** A sequence number across all traces of this agent, starting at 1. */
  readonly number: number
  readonly request: string
  /** The time on the forwarder's clock. */
  readonly atMs: number
  readonly text: string
}

type Traced = VirtualBridge | VirtualRouter | VirtualPort

/** The kinds of objects whose changes may require attaching the requests again. */
const kinds: ReadonlySet<string> = new Set(['traceRequest', 'port', 'bridge', 'router'])

/** Attaches trace requests to devices and stores their results. */
export class Traces {
  readonly recorded = new RecordedTraces()
  readonly #traces = new Map<string, VirtualTrace>()
  readonly #traced = new Set<Traced>()

  /** The requests that have not reached their limit. */
  get open(): readonly VirtualTrace[] {
    return [...this.#traces.values()]
  }

  /** Applies a batch after the devices. Pushes the tags of devices whose requests have changed. */
  apply(changes: readonly Change[], devices: Devices, tags: Tag[]): void {
    for (const { kind, id, value } of changes) if (kind === 'traceRequest') this.#change(id, value)
    if (this.#traces.size + this.#traced.size === 0) return
    if (changes.some(({ kind }) => kinds.has(kind))) this.#attach(devices, tags)
  }

  /** Records the trace of a packet, and detaches the request if it has reached its limit. */
  record(trace: VirtualTrace, text: string, atMs: number, devices: Devices): readonly Tag[] {
    if (trace.left <= 0) return []
    this.recorded.add(trace.id, text, atMs)
    trace.left--
    if (trace.left > 0) return []
    this.#traces.delete(trace.id)
    const tags: Tag[] = []
    this.#attach(devices, tags)
    return tags
  }

  #change(id: string, value: TraceRequest | undefined): void {
    if (value === undefined) this.recorded.forget(id)
    if (value === undefined || !value.enabled) this.#traces.delete(id)
    else if (JSON.stringify(this.#traces.get(id)?.request) !== JSON.stringify(value))
      this.#traces.set(id, compileTrace(value))
  }

  #attach({ bridges, routers, ports }: Devices, tags: Tag[]): void {
    const wanted = new Map<Traced, VirtualTrace[]>()
    for (const trace of this.#traces.values()) {
      const { kind, id } = trace.request.device
      const device = { bridge: bridges, router: routers, port: ports }[kind].get(id)
      if (device === undefined) continue
      const list = wanted.get(device)
      if (list === undefined) wanted.set(device, [trace])
      else list.push(trace)
    }
    for (const device of new Set([...this.#traced, ...wanted.keys()])) {
      const list = wanted.get(device)
      if (sameTraces(device.traces, list)) continue
      device.traces = list
      invalidateDevice(device, tags)
      // Flows for routed packets from other hosts touch only the ports of the router's bridges.
      if ('routes' in device && !('kind' in device)) noteBridges(device, tags)
      if (list === undefined) this.#traced.delete(device)
      else this.#traced.add(device)
    }
  }
}

function noteBridges(router: VirtualRouter, tags: Tag[]): void {
  for (const { peer } of router.ports)
    if (peer?.kind === 'bridge') invalidateDevice(peer.bridge, tags)
}

function sameTraces(
  a: readonly VirtualTrace[] | undefined,
  b: readonly VirtualTrace[] | undefined,
): boolean {
  if (a === undefined || b === undefined) return a === b
  return a.length === b.length && a.every((trace, at) => trace === b[at])
}

function compileTrace(request: TraceRequest): VirtualTrace {
  const { id, condition, limit } = request
  return {
    id,
    request,
    invert: condition?.invert === true,
    fragments: fragmentsOf({ condition }),
    checks: compileChecks(condition ?? {}),
    left: limit,
  }
}

/** The recorded traces, oldest first. */
class RecordedTraces {
  readonly #entries: RecordedTrace[] = []
  #count = 0

  add(request: string, text: string, atMs: number): void {
    this.#entries.push({ number: ++this.#count, request, atMs, text })
    if (this.#entries.length > limits.stories) this.#entries.shift()
  }

  of(request: string): readonly RecordedTrace[] {
    return this.#entries.filter((trace) => trace.request === request)
  }

  /** Discards the traces of a deleted request. */
  forget(request: string): void {
    const kept = this.#entries.filter((trace) => trace.request !== request)
    this.#entries.splice(0, this.#entries.length, ...kept)
  }
}
