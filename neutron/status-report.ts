/**
 * Status updates for Neutron. The store has Neutron's objects including their status, so a report is the
 * difference between them and the observed state. An entry disappears once the plugin has written and sent
 * the update.
 */

import { findObject, neutronIdOf, objectOf } from '../api/neutron-objects/cloud.ts'
import { containerOwner, isForeign, roleOf } from '../api/neutron-objects/key.ts'
import type { Resource } from '../api/neutron-objects/resource.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { NeutronRecord } from '../topology/model.ts'
import type { Reader } from '../topology/store/store.ts'

/** The updates that the plugin must write to Neutron. */
export interface StatusReport {
  /** The names of the hosts whose agents are running. */
  readonly hosts: readonly string[]
  readonly statuses: readonly {
    readonly resource: Resource
    readonly id: string
    readonly status: 'ACTIVE' | 'DOWN'
  }[]
  /** Container addresses without a reserving port, and the ids of ports whose reservation is unused. */
  readonly reserve: readonly Reservation[]
  readonly release: readonly string[]
}

interface Reservation {
  readonly network: string
  readonly address: string
}

/** Collects the pending updates for Neutron. */
export function collectStatusReport(reader: Reader): StatusReport {
  const records = reader.list('neutron')
  const isActive = activityOf(reader)
  const statuses = records.flatMap((record) => {
    const active = isActive(record)
    const status = active ? 'ACTIVE' : 'DOWN'
    if (active === undefined || record.given?.status === status) return []
    return [{ resource: record.resource, id: neutronIdOf(record), status } as const]
  })
  const wanted = new Map(
    containersOf(reader).map((container) => [
      `${container.network} ${container.address}`,
      container,
    ]),
  )
  const release: string[] = []
  for (const record of records) {
    const port = objectOf('ports', record)
    if (port?.device_owner !== containerOwner) continue
    if (!wanted.delete(`${port.network_id} ${port.fixed_ips[0]?.ip_address}`)) release.push(port.id)
  }
  const hosts = reader.list('hostAlive').flatMap(({ id }) => reader.get('host', id)?.name ?? [])
  return { hosts, statuses, reserve: [...wanted.values()], release }
}

/** Returns a function that reports whether an object is active, or undefined if MidoNet does not decide that. */
function activityOf(reader: Reader): (record: NeutronRecord) => boolean | undefined {
  const trunks = reader.list('neutron').flatMap((record) => objectOf('trunks', record) ?? [])
  const parents = new Map(
    trunks.flatMap((trunk) => trunk.sub_ports.map((subport) => [subport.port_id, trunk.port_id])),
  )
  const isUp = (port: string) => reader.get('port', port)?.adminUp === true
  const isPlugged = (port: string) => {
    const host = reader.get('portActive', port)?.host
    if (host === undefined || reader.get('binding', port)?.host !== host) return false
    return isUp(port) && findObject(reader, 'ports', port)?.['binding:host_id'] !== ''
  }
  return (record) => {
    const port = objectOf('ports', record)
    if (port !== undefined) {
      const role = roleOf(port)
      // Other mechanism drivers report the status of the ports that they have bound.
      if (role === 'reservation' || isForeign(port)) return undefined
      return isUp(port.id) && (role !== 'vm' || isPlugged(parents.get(port.id) ?? port.id))
    }
    const trunk = objectOf('trunks', record)
    const parent = trunk && findObject(reader, 'ports', trunk.port_id)
    if (trunk !== undefined)
      return parent && isForeign(parent) ? undefined : isPlugged(trunk.port_id)
    const floating = objectOf('floatingips', record)
    if (floating === undefined) return undefined
    const served = reader.get('addressGroup', `${floating.router_id}:public`)?.addresses ?? []
    return served.includes(floating.floating_ip_address)
  }
}

function containersOf(reader: Reader): readonly Reservation[] {
  return reader.list('endpoint').flatMap((endpoint) => {
    const network = reader.get('network', endpoint.network)?.bridge ?? ''
    if (findObject(reader, 'networks', network) === undefined) return []
    return addressesOfEndpoint(endpoint).map((address) => ({ network, address }))
  })
}
