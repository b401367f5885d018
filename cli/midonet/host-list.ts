/** `midonet host list`: the hosts of the cluster with their state, port count and tunnel zones. */
import { table } from '../../text/table.ts'
import type { Binding, Host, TunnelZone, ZoneMember } from '../../topology/model.ts'
import { isOfServicePort } from '../../topology/service-port.ts'

/** The topology objects from which the list is built. */
export interface HostObjects {
  readonly hosts: readonly Host[]
  readonly zones: readonly TunnelZone[]
  readonly members: readonly ZoneMember[]
  readonly bindings: readonly Binding[]
  /** The ids of the hosts whose agent is running. */
  readonly alive: ReadonlySet<string>
}

/** A row of the list. `--json` prints these fields. */
export interface HostRow {
  readonly id: string
  readonly name: string
  readonly isAlive: boolean
  readonly ports: number
  /** The host's tunnel zones, each as `ZONE ADDRESS`. */
  readonly zones: readonly string[]
}

/** Returns a row for each host, sorted by name. */
export function hostRows({ hosts, zones, members, bindings, alive }: HostObjects): HostRow[] {
  const zoneName = new Map(zones.map(({ id, name }) => [id, name ?? id]))
  return hosts
    .toSorted((a, b) => (a.name === b.name ? order(a.id, b.id) : order(a.name, b.name)))
    .map(({ id, name }) => ({
      id,
      name,
      isAlive: alive.has(id),
      ports: bindings.filter((binding) => binding.host === id && !isOfServicePort(binding.id))
        .length,
      zones: members
        .filter(({ host }) => host === id)
        .map(({ zone, address }) => `${zoneName.get(zone) ?? zone} ${address}`)
        .sort(),
    }))
}

/** Formats the hosts as a table. */
export function formatHosts(known: HostObjects): string {
  const rows = hostRows(known).map(({ id, name, isAlive, ports, zones }) => [
    id,
    name,
    isAlive ? 'alive' : 'down',
    String(ports),
    zones.join(', ') || '-',
  ])
  return table(['HOST', 'NAME', 'AGENT', 'PORTS', 'TUNNEL ZONES'], rows).join('\n')
}

function order(a: string, b: string): number {
  return a < b ? -1 : 1
}
