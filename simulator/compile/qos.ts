/** Assignment of QoS policies to ports and bridges. */
import type { QosPolicy } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'
import { invalidateDevice } from './learned.ts'

/** Maintains the `qos` of each port and bridge. */
export class QosPolicies {
  readonly #policies = new Map<string, QosPolicy>()
  /** The policy id of each user, keyed by `port ID` or `bridge ID`. */
  readonly #users = new Map<string, string>()

  /** Whether any policy limits bandwidth. */
  get hasLimits(): boolean {
    for (const { bandwidth, outboundBandwidth } of this.#policies.values())
      if ((bandwidth ?? outboundBandwidth) !== undefined) return true
    return false
  }

  /** Applies a batch after the devices. Pushes the tags of devices whose policy has changed. */
  apply(changes: readonly Change[], devices: Devices, tags: Tag[]): void {
    for (const { kind, id, value } of changes) {
      if (kind === 'qosPolicy' && value !== undefined) this.#policies.set(id, value)
      else if (kind === 'qosPolicy') this.#policies.delete(id)
      if (kind !== 'port' && kind !== 'bridge') continue
      if (value?.qosPolicy === undefined) this.#users.delete(`${kind} ${id}`)
      else this.#users.set(`${kind} ${id}`, value.qosPolicy)
    }
    this.#attach(changes, devices, tags)
  }

  #attach(changes: readonly Change[], devices: Devices, tags: Tag[]): void {
    const touched = new Set<string>()
    for (const { kind, id } of changes) {
      if (kind === 'port' || kind === 'bridge') touched.add(`${kind} ${id}`)
      if (kind !== 'qosPolicy') continue
      for (const [user, policy] of this.#users) if (policy === id) touched.add(user)
    }
    for (const user of touched) {
      const [kind, id = ''] = user.split(' ')
      const device = kind === 'port' ? devices.ports.get(id) : devices.bridges.get(id)
      const qos = valueAt(this.#policies, this.#users.get(user))
      if (device === undefined || device.qos === qos) continue
      device.qos = qos
      invalidateDevice(device, tags)
    }
  }
}
