/**
 * The MTU of bridges, and the one that stations are told, by DHCP and in router advertisements: the
 * bridge's own, else what fits into the tunnels between hosts if that is less than Ethernet's.
 */
import { Objects } from '../../topology/store/objects.ts'
import type { Change } from '../../topology/store/store.ts'
import { clusterMtu } from '../../topology/tunnel.ts'
import type { VirtualBridge } from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import { invalidateDevice } from './learned.ts'

const ethernetMtu = 1500
const underlayKinds: ReadonlySet<string> = new Set(['host', 'tunnelZone', 'zoneMember'])

export class Mtus {
  /** Hosts with their interfaces, and tunnel zones. */
  readonly #underlay = new Objects()
  /** 0 when stations need not be told. */
  #tunnelMtu = 0

  /**
   * Follows a batch, after the bridges have. Returns the bridges whose stations get another MTU.
   */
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
      if (this.#tunnelMtu !== before) return this.#tell(bridges.values())
    }
    const changed = changes.filter(({ kind }) => kind === 'bridge')
    return this.#tell(changed.flatMap(({ id }) => bridges.get(id) ?? []))
  }

  #tell(bridges: Iterable<VirtualBridge>): readonly VirtualBridge[] {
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
  // Of routers on it, too, which cut or refuse what leaves toward it: linked ports share their tag.
  invalidateDevice(bridge, tags)
}
