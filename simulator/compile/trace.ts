/** Trace requests, kept as the store says, and the stories of the packets that met them. */
import type { TraceRequest } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualBridge, VirtualPort, VirtualRouter, VirtualTrace } from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'
import { invalidateDevice } from './learned.ts'
import { compileChecks, fragmentsOf } from './rule.ts'

export const limits = {
  /** Stories kept of all requests; the oldest go. */
  stories: 1000,
} as const

/** What became of one packet. */
export interface Story {
  /** Counts all stories of this agent, from 1 on. */
  readonly number: number
  readonly request: string
  /** By the forwarder's clock. */
  readonly atMs: number
  readonly text: string
}

type Traced = VirtualBridge | VirtualRouter | VirtualPort

/** Objects whose change may call for attaching traces again. */
const kinds: ReadonlySet<string> = new Set(['traceRequest', 'port', 'bridge', 'router'])

export class Traces {
  readonly stories = new Stories()
  readonly #traces = new Map<string, VirtualTrace>()
  readonly #traced = new Set<Traced>()

  /** Those that still want packets. */
  get open(): readonly VirtualTrace[] {
    return [...this.#traces.values()]
  }

  /** Follows a batch, after the devices have. Pushes the tags of devices whose traces change. */
  apply(changes: readonly Change[], devices: Devices, tags: Tag[]): void {
    for (const { kind, id, value } of changes) if (kind === 'traceRequest') this.#change(id, value)
    if (this.#traces.size + this.#traced.size === 0) return
    if (changes.some(({ kind }) => kinds.has(kind))) this.#attach(devices, tags)
  }

  /** Keeps the story of a packet; a request that has its limit ends. */
  record(trace: VirtualTrace, text: string, atMs: number, devices: Devices): readonly Tag[] {
    if (trace.left <= 0) return []
    this.stories.add(trace.id, text, atMs)
    trace.left--
    if (trace.left > 0) return []
    this.#traces.delete(trace.id)
    const tags: Tag[] = []
    this.#attach(devices, tags)
    return tags
  }

  #change(id: string, value: TraceRequest | undefined): void {
    if (value === undefined) this.stories.forget(id)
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
      // Other hosts have sent packets on to ports of its bridges: their flows end there.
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

/** The stories kept, oldest first. */
class Stories {
  readonly #kept: Story[] = []
  #count = 0

  add(request: string, text: string, atMs: number): void {
    this.#kept.push({ number: ++this.#count, request, atMs, text })
    if (this.#kept.length > limits.stories) this.#kept.shift()
  }

  of(request: string): readonly Story[] {
    return this.#kept.filter((story) => story.request === request)
  }

  /** Drops the stories of a request that is gone. */
  forget(request: string): void {
    const kept = this.#kept.filter((story) => story.request !== request)
    this.#kept.splice(0, this.#kept.length, ...kept)
  }
}
