/**
 * The MTU of bridges, and the MTU that DHCP and router advertisements announce. The latter is the bridge's
 * MTU if it has one, and otherwise the tunnel MTU if that is below 1500.
 */
import { Objects } from '../../topology/store/objects.ts'
import type { Change } from '../../topology/store/store.ts'
import { clusterMtu } from '../../topology/tunnel.ts'
import type { VirtualBridge } from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import { invalidateDevice } from './learned.ts'

const ethernetMtu = 1500
const underlayKinds: ReadonlySet<string> = new Set(['host', 'tunnelZone', 'zoneMember'])

/** Maintains `mtu` and `clientMtu` of all bridges. */
export class Mtus {
  /** The hosts with their interfaces, and the tunnel zones. */
  readonly #underlay = new Objects()
  /** 0 if the tunnels carry full Ethernet packets. */
  #tunnelMtu = 0

  /** Applies a batch after the bridges. Returns the bridges whose announced MTU has changed. */
  apply(
    changes: readonly Change[],
    bridges: ReadonlyMap<string, VirtualBridge>,
    tags: Tag[],
  ): readonly VirtualBridge[] {
    for (const { kind, id, value } of changes)
      if (kind === 'bridge') changeMtu(bridges.get(id), value?.mtu ?? 0, tags)
    const own = changes.filter(({ kind }) => underlayKinds.has(kind))
    this.#underlay.apply(own)
    if (own.length > 0) {
      const fits = clusterMtu(this.#underlay) ?? ethernetMtu
      const before = this.#tunnelMtu
      this.#tunnelMtu = fits < ethernetMtu ? fits : 0
      if (this.#tunnelMtu !== before) return this.#updateClientMtu(bridges.values())
    }
    const changed = changes.filter(({ kind }) => kind === 'bridge')
    return this.#updateClientMtu(changed.flatMap(({ id }) => bridges.get(id) ?? []))
  }

  #updateClientMtu(bridges: Iterable<VirtualBridge>): readonly VirtualBridge[] {
    const changed: VirtualBridge[] = []
    for (const bridge of bridges) {
      const mtu = bridge.mtu === 0 ? this.#tunnelMtu : bridge.mtu
      if (bridge.clientMtu === mtu) continue
      bridge.clientMtu = mtu
      changed.push(bridge)
    }
    return changed
  }
}

function changeMtu(bridge: VirtualBridge | undefined, mtu: number, tags: Tag[]): void {
  if (bridge === undefined || bridge.mtu === mtu) return
  bridge.mtu = mtu
  // Linked ports share their tag, so this also covers the routers that enforce the MTU.
  invalidateDevice(bridge, tags)
}
