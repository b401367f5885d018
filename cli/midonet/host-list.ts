/** `midonet host list`: the hosts of the store, how they reach each other, what they have. */
import type { Binding, Host, TunnelZone, ZoneMember } from '../../topology/model.ts'

export interface HostsKnown {
  readonly hosts: readonly Host[]
  readonly zones: readonly TunnelZone[]
  readonly members: readonly ZoneMember[]
  readonly bindings: readonly Binding[]
  /** Ids of hosts whose agent runs. */
  readonly alive: ReadonlySet<string>
}

/** A host as `midonet host list` tells it. */
export interface HostRow {
  readonly id: string
  readonly name: string
  readonly isAlive: boolean
  readonly ports: number
  /** `ZONE ADDRESS` each. */
  readonly zones: readonly string[]
}

/** Each host, in order of name. */
export function hostRows({ hosts, zones, members, bindings, alive }: HostsKnown): HostRow[] {
  const zoneName = new Map(zones.map(({ id, name }) => [id, name ?? id]))
  return hosts
    .toSorted((a, b) => (a.name === b.name ? order(a.id, b.id) : order(a.name, b.name)))
    .map(({ id, name }) => ({
      id,
      name,
      isAlive: alive.has(id),
      ports: bindings.filter(({ host }) => host === id).length,
      zones: members
        .filter(({ host }) => host === id)
        .map(({ zone, address }) => `${zoneName.get(zone) ?? zone} ${address}`)
        .sort(),
    }))
}

/** A line for each. */
export function formatHosts(known: HostsKnown): string {
  const rows = hostRows(known).map(({ id, name, isAlive, ports, zones }) => [
    id,
    name,
    isAlive ? 'alive' : 'away',
    String(ports),
    zones.join(', ') || '-',
  ])
  const all = [['HOST', 'NAME', 'AGENT', 'PORTS', 'TUNNEL ZONES'], ...rows]
  const widths = [0, 1, 2, 3].map((at) => Math.max(...all.map((row) => row[at]?.length ?? 0)))
  return all
    .map((row) =>
      row
        .map((cell, at) => cell.padEnd(widths[at] ?? 0))
        .join('  ')
        .trimEnd(),
    )
    .join('\n')
}

function order(a: string, b: string): number {
  return a < b ? -1 : 1
}
