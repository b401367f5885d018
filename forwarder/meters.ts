/**
 * Reconciliation of datapath meters with QoS policies. Each local port has a meter for each direction with a
 * bandwidth limit. Its id derives from the vport number, so a restarted agent finds the same meter.
 */

import { type Datapath, DatapathError, type MeterRate } from '../datapath/datapath.ts'
import type { Problem } from '../problems/index.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../simulator/device/device.ts'
import { policyOf } from '../simulator/port/qos.ts'
import type { Tag } from '../simulator/table/tag.ts'
import { burstKbMin } from '../topology/limits.ts'
import type { Bandwidth } from '../topology/schema/qos.ts'

/** The default burst size. */
export const limits = {
  /** The burst as time at the policy's rate. It lets Linux TCP catch up after its 200 ms retransmission timeout. */
  burstMs: 300,
} as const

/**
 * The field of a policy and of a port for each direction, and the id that its meter gets if it is free. The
 * kernel module rejects ids that are equal modulo its table size, which starts at 1024, so ids must stay dense.
 */
const directions = [
  { limit: 'bandwidth', action: 'meter', idOf: (vport: number) => vport },
  {
    limit: 'outboundBandwidth',
    action: 'outboundMeter',
    idOf: (vport: number) => 1023 - (vport % 512),
  },
] as const

interface Limit {
  readonly port: VirtualPort
  readonly direction: (typeof directions)[number]
  readonly rate: MeterRate
}

/** The meters of this host. */
export class Meters {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  /** The meters by direction and vport number. */
  readonly #meters = new Map<string, Limit & { readonly id: number }>()
  readonly #ids = new Set<number>()
  /** An error from creating a meter in the last `sync`. */
  #problem: string | undefined

  constructor(datapath: Datapath, topology: VirtualTopology) {
    this.#datapath = datapath
    this.#topology = topology
  }

  get count(): number {
    return this.#meters.size
  }

  get problem(): string | undefined {
    return this.#problem
  }

  problems(): readonly Problem[] {
    return this.#problem === undefined ? [] : [{ code: 'meter-failed', reason: this.#problem }]
  }

  /** Creates, updates and removes meters. Returns the tags of the ports whose flows change. */
  sync(): Tag[] {
    const tags: Tag[] = []
    // Each call retries all meters that have failed.
    this.#problem = undefined
    if (!this.#topology.qos.hasLimits && this.#meters.size === 0) return tags
    const wanted = new Map<string, Limit>()
    for (const direction of directions)
      for (const id of this.#topology.bindings.keys()) {
        const port = this.#topology.ports.get(id)
        const bandwidth = port && policyOf(port)?.[direction.limit]
        if (port === undefined || port.vport === 0 || bandwidth === undefined) continue
        wanted.set(`${direction.action} ${port.vport}`, {
          port,
          direction,
          rate: rateOf(bandwidth),
        })
      }
    for (const [key, { id, port, direction }] of this.#meters) {
      if (wanted.get(key)?.port === port) continue
      this.#meters.delete(key)
      this.#ids.delete(id)
      this.#datapath.removeMeter(id)
      port[direction.action] = undefined
      tags.push(port.tag)
    }
    for (const [key, limit] of wanted) this.#set(key, limit, tags)
    return tags
  }

  /** Removes unused meters of the previous agent. Call it after the first `sync`. */
  removeUnknown(): void {
    for (const id of this.#datapath.meters()) if (!this.#ids.has(id)) this.#datapath.removeMeter(id)
  }

  #set(key: string, limit: Limit, tags: Tag[]): void {
    const { port, direction, rate } = limit
    const known = this.#meters.get(key)
    if (known?.rate.kbps === rate.kbps && known.rate.burstKb === rate.burstKb) return
    const id = known?.id ?? this.#freeId(direction.idOf(port.vport))
    try {
      this.#datapath.setMeter(id, rate)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      this.#problem = error.message
      return
    }
    this.#meters.set(key, { ...limit, id })
    this.#ids.add(id)
    if (known !== undefined) return
    port[direction.action] = Object.freeze({ kind: 'meter', id })
    tags.push(port.tag)
  }

  #freeId(preferred: number): number {
    if (!this.#ids.has(preferred)) return preferred
    let id = 1
    while (this.#ids.has(id)) id++
    return id
  }
}

function rateOf({ kbps, burstKb }: Bandwidth): MeterRate {
  const burstDefault = Math.max(burstKbMin, Math.ceil((kbps * limits.burstMs) / 1000))
  return { kbps, burstKb: burstKb ?? burstDefault }
}
