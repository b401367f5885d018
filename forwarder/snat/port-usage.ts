/** The source ports of shared SNAT addresses that known connections use. */
import { natZoneName } from '../../simulator/compile/nat-share.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { isClosing, keyKinds, type StateEntry } from '../../simulator/state/entry.ts'
import type { Span } from '../../topology/port-span.ts'
import { valueAt } from '../../values/lookup.ts'
import { keyKindOf } from '../sync/record.ts'

/** The ports of one zone's connections. */
export class PortsInUse {
  /** Whether each port has an open connection. */
  readonly #ports = new Map<number, boolean>()

  add(port: number, isOpen: boolean): void {
    if (isOpen || !this.#ports.has(port)) this.#ports.set(port, isOpen)
  }

  /** Returns whether any connection, open or closed, uses a port in a block. */
  touches({ first, last }: Span): boolean {
    for (let port = first; port <= last; port++) if (this.#ports.has(port)) return true
    return false
  }

  /** Returns the ports of open connections. The port of a closed connection can be reused. */
  open(): Span[] {
    const spans: Span[] = []
    for (const [port, isOpen] of this.#ports) if (isOpen) spans.push({ first: port, last: port })
    return spans
  }
}

/** Returns the ports in use for each selected zone name, including those of other hosts' connections. */
export function takeCensus(
  { state, zones, ports }: VirtualTopology,
  isMeant: (zone: string) => boolean,
): ReadonlyMap<string, PortsInUse> {
  const byName = new Map<string, PortsInUse>()
  const byNumber = new Map<number, PortsInUse | undefined>()
  const meet = (number: number): void => {
    const zone = zones.at(number)
    // The chains of an exterior port run on only one host.
    const isShared = zone && (zone.kind !== 'port' || ports.get(zone.id)?.peer !== undefined)
    const name = isShared ? natZoneName(zone) : undefined
    if (name !== undefined && isMeant(name) && !byName.has(name)) byName.set(name, new PortsInUse())
    byNumber.set(number, valueAt(byName, name))
  }
  for (const entry of state.entries()) {
    const port = entry.backward.ports >>> 16
    if (port === 0 || !hasSharedSource(entry)) continue
    if (!byNumber.has(entry.zoneNumber)) meet(entry.zoneNumber)
    byNumber.get(entry.zoneNumber)?.add(port, !isClosing(entry))
  }
  return byName
}

function hasSharedSource({ forward, backward }: StateEntry): boolean {
  const kind = keyKindOf(forward)
  return kind === keyKinds.snat || (kind === keyKinds.balance && backward.dst !== forward.src)
}
