/** Compilation of VTEP ports: the tunnel to each VTEP, and the mapping from its packets to ports. */
import { parseIp } from '../../packet/address.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import type { VtepPort } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualPort } from '../device/device.ts'
import type { VtepEnd } from '../device/remote.ts'
import { type Tag, vniTag } from '../table/tag.ts'
import { invalidatePort } from './learned.ts'
import type { Peers } from './peer.ts'

/** The parts of the topology that VTEP tunnels depend on. */
interface Dependencies {
  readonly host: string
  readonly ports: ReadonlyMap<string, VirtualPort>
  readonly peers: Peers
}

/** Maintains the `vtep` of each port. */
export class Vteps {
  readonly #configs = new Map<string, VtepPort>()
  /** The port ids by VNI and VTEP address. */
  readonly #ids = new Map<number, Map<UnderlayAddress, string>>()

  /** The number of VTEP ports. */
  get size(): number {
    return this.#configs.size
  }

  /** Returns the id of the port for a VTEP address and VNI. */
  portAt(address: UnderlayAddress, vni: number): string | undefined {
    return this.#ids.get(vni)?.get(address)
  }

  /** Applies a batch after ports and peers. */
  apply(changes: readonly Change[], dependencies: Dependencies, tags: Tag[]): void {
    const own = changes.filter((change) => change.kind === 'vtepPort')
    for (const { id, value } of own)
      if (value === undefined) this.#configs.delete(id)
      else this.#configs.set(id, value)
    if (own.length > 0) this.#index()
    if (changes.some(({ kind }) => kind === 'zoneMember' || kind === 'tunnelZone'))
      this.renewAll(dependencies, tags)
    for (const { kind, id } of changes)
      if (kind === 'vtepPort' || (kind === 'port' && this.#configs.has(id)))
        this.#renew(id, dependencies, tags)
  }

  /** Recompiles all VTEP tunnels after this host's tunnel endpoints have changed. */
  renewAll(dependencies: Dependencies, tags: Tag[]): void {
    for (const id of this.#configs.keys()) this.#renew(id, dependencies, tags)
  }

  #index(): void {
    this.#ids.clear()
    for (const { id, vni, tunnel } of this.#configs.values()) {
      const address = parseIp(tunnel?.address ?? '')
      if (address !== undefined)
        this.#ids.set(vni, (this.#ids.get(vni) ?? new Map()).set(address, id))
    }
  }

  #renew(id: string, dependencies: Dependencies, tags: Tag[]): void {
    const port = dependencies.ports.get(id)
    const config = this.#configs.get(id)
    const end = config && compileEnd(config, dependencies)
    if (port === undefined || JSON.stringify(end) === JSON.stringify(port.vtep)) return
    port.vtep = end
    invalidatePort(port, tags)
    if (end !== undefined) tags.push(vniTag(end.vni))
  }
}

function compileEnd({ vni, tunnel }: VtepPort, { host, peers }: Dependencies): VtepEnd | undefined {
  if (tunnel === undefined) return undefined
  const own = peers.ownEnd(tunnel.zone)
  const dst = parseIp(tunnel.address)
  if (typeof own?.src !== 'number' || dst === undefined) return undefined
  return {
    address: tunnel.address,
    vni,
    isProxy: tunnel.proxy === host,
    replicates: tunnel.replication === 'source_node',
    tunnel: Object.freeze({ kind: 'setTunnel', id: vni, dst, src: own.src }),
    output: Object.freeze({ kind: 'output', port: own.vport }),
  }
}
