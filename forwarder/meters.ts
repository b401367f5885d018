/**
 * Reconciliation of datapath meters with QoS policies. Each local port with a bandwidth limit has a meter.
 * Its id is the vport number, so a restarted agent finds the same meter.
 */

import { type Datapath, DatapathError, type MeterRate } from '../datapath/datapath.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../simulator/device/device.ts'
import { policyOf } from '../simulator/qos.ts'
import type { Tag } from '../simulator/table/tag.ts'
import type { Problem } from '../text/problem/index.ts'

/** The default burst size. */
export const limits = {
  /** The burst as time at the policy's rate. It lets Linux TCP catch up after its 200 ms retransmission timeout. */
  burstMs: 300,
  /** The minimum burst. The kernel module meters a GSO packet as a whole, so the largest one must fit. */
  burstKbMin: 528,
} as const

/** The meters of this host. */
export class Meters {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  /** The meters by vport number. */
  readonly #meters = new Map<number, { readonly port: VirtualPort; readonly rate: MeterRate }>()
  /** The last error from creating a meter, until one succeeds. */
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
    if (!this.#topology.qos.hasLimits && this.#meters.size === 0) return tags
    const wanted = new Map<number, VirtualPort>()
    for (const id of this.#topology.bindings.keys()) {
      const port = this.#topology.ports.get(id)
      if (port === undefined || port.vport === 0) continue
      if (policyOf(port)?.bandwidth !== undefined) wanted.set(port.vport, port)
    }
    for (const [vport, { port }] of this.#meters)
      if (wanted.get(vport) !== port) this.#remove(vport, port, tags)
    for (const [vport, port] of wanted) this.#set(vport, port, tags)
    return tags
  }

  /** Removes unused meters of the previous agent. Call it after the first `sync`. */
  removeUnknown(): void {
    for (const id of this.#datapath.meters())
      if (!this.#meters.has(id)) this.#datapath.removeMeter(id)
  }

  #set(vport: number, port: VirtualPort, tags: Tag[]): void {
    const bandwidth = policyOf(port)?.bandwidth
    if (bandwidth === undefined) return
    const { kbps } = bandwidth
    const burstMin = Math.max(limits.burstKbMin, Math.ceil((kbps * limits.burstMs) / 1000))
    const rate = { kbps, burstKb: bandwidth.burstKb ?? burstMin }
    const known = this.#meters.get(vport)?.rate
    if (known?.kbps === rate.kbps && known.burstKb === rate.burstKb) return
    try {
      this.#datapath.setMeter(vport, rate)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      this.#problem = error.message
      return
    }
    this.#problem = undefined
    this.#meters.set(vport, { port, rate })
    if (port.meter !== undefined) return
    port.meter = Object.freeze({ kind: 'meter', id: vport })
    tags.push(port.tag)
  }

  #remove(vport: number, port: VirtualPort, tags: Tag[]): void {
    this.#meters.delete(vport)
    this.#datapath.removeMeter(vport)
    port.meter = undefined
    tags.push(port.tag)
  }
}
