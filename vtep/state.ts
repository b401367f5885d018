/** A switch's self-description and faults, in the form that the store records. */
import { parseIp } from '../packet/address.ts'
import type { Vtep, VtepState } from '../topology/model.ts'
import { vtepLimits } from '../topology/schema/vtep.ts'
import type { Reader } from '../topology/store/store.ts'
import { findMtuProblem } from '../topology/vtep.ts'
import type { SwitchTables } from './tables.ts'

/** Returns the switch's tunnel address, or the reason why it has no usable address. */
export function findTunnelIp(
  reader: Reader,
  { id, managementIp }: Vtep,
  tables: SwitchTables,
): { readonly tunnelIp: string } | { readonly problem: string } {
  const physical = tables.physicalSwitch(managementIp)
  if (physical === undefined)
    return {
      problem: `its database has no physical switch at ${managementIp}; configure a physical switch`,
    }
  const tunnelIp = physical.tunnel_ips.find((address) => parseIp(address) !== undefined)
  if (tunnelIp === undefined)
    return { problem: 'it has no IPv4 address for tunnels; set tunnel_ips at the switch' }
  const isTaken =
    reader.list('zoneMember').some(({ address }) => address === tunnelIp) ||
    reader.list('vtepPort').some(({ vtep, tunnel }) => vtep !== id && tunnel?.address === tunnelIp)
  if (!isTaken) return { tunnelIp }
  return {
    problem: `its tunnel address ${tunnelIp} is used by a host or another switch; change it`,
  }
}

/** Returns the state to store: the controller's results plus the switch's name, ports and faults. */
export function describeSwitch(
  reader: Reader,
  { id, managementIp }: Vtep,
  tables: SwitchTables,
  found: Omit<VtepState, 'id' | 'name' | 'description' | 'ports'>,
): VtepState {
  const physical = tables.physicalSwitch(managementIp)
  const ports = [...tables.physicalPorts(managementIp).values()]
  const bindings = reader.list('vtepBinding').filter(({ vtep }) => vtep === id)
  const bound = new Set(bindings.map(({ physicalPort }) => physicalPort))
  const faults = [
    ...(physical?.switch_fault_status ?? []),
    ...ports
      .filter(({ name }) => bound.has(name))
      .flatMap(({ name, port_fault_status }) =>
        port_fault_status.map((fault) => `${fault} of port ${name}`),
      ),
  ]
  const bridges = new Set(bindings.map(({ bridge }) => bridge))
  const problems = [
    ...found.problems,
    ...faults.map((fault) => `it reports the fault ${fault}; see the switch's own log`),
    ...[...bridges].flatMap((bridge) => findMtuProblem(reader, id, bridge) ?? []),
  ]
  return {
    ...found,
    id,
    name: printable(physical?.name ?? ''),
    description: printable(physical?.description ?? ''),
    ports: ports
      .map(({ name }) => printable(name))
      .sort()
      .slice(0, vtepLimits.ports),
    problems: problems.slice(0, vtepLimits.problems).map(printable),
  }
}

/** Truncates text from a switch and removes control characters, because it appears on terminals and in logs. */
export function printable(text: string): string {
  return text.slice(0, vtepLimits.text).replaceAll(/\p{C}/gu, ' ').trim()
}
