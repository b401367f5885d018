/** A store with three hosts in a tunnel zone, two bridges and a switch. Changes are made as the API makes them. */
import { applyOperations } from '../../api/operation.ts'
import { formatMac } from '../../packet/address.ts'
import { announceAgent } from '../../topology/host-format.ts'
import type { Kind, Vtep } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'

/** The tunnel address of the switch. */
export const tunnelIp = '192.0.2.9'
/** Returns the MAC address with a given number. */
export const macOf = (n: number): string => formatMac(0x0200_0000_0000 + n)

/** Stores an object, or deletes it if `value` is undefined. */
export async function change(store: Store, kind: Kind, id: string, value?: object): Promise<void> {
  const precondition = { ifMatch: undefined, ifNoneMatch: undefined }
  const op = value === undefined ? 'delete' : 'put'
  await store.transact((draft) =>
    applyOperations(draft, [{ op, kind, id, value, precondition, cascade: true }]),
  )
}

/**
 * Creates the store. Host hN has the address 192.0.2.N, and VLAN 0 of port swp1 of switch sw is bound to
 * bridge red.
 */
export async function vtepWorld(vtep: Partial<Vtep> = {}): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('tunnelZone', { id: 'z', encapsulation: 'vxlan' })
    for (const n of [1, 2, 3]) {
      const id = `h${n}`
      const address = `192.0.2.${n}`
      draft.put('host', {
        id,
        name: id,
        interfaces: [{ name: 'eth0', mtu: 1500, up: true, addresses: [`${address}/24`] }],
      })
      draft.put('zoneMember', { id: `z_${id}`, zone: 'z', host: id, address })
      announceAgent(draft, id, '2026-01-01T00:00:00Z')
    }
    for (const id of ['red', 'blue']) draft.put('bridge', { id, adminUp: true, mtu: 1450 })
    draft.put('vtep', { id: 'sw', name: 'sw', managementIp: '127.0.0.1', zone: 'z', ...vtep })
  })
  await bind(store, 'swp1', 0, 'red')
  return store
}

/** Binds a VLAN of a physical port to a bridge. */
export function bind(
  store: Store,
  physicalPort: string,
  vlan: number,
  bridge: string,
): Promise<void> {
  return change(store, 'vtepBinding', `${physicalPort}.${vlan}`, {
    vtep: 'sw',
    physicalPort,
    vlan,
    bridge,
  })
}

/** Adds ports on a host, numbered from `first`. Each port has a static MAC address with its number. */
export async function addStations(
  store: Store,
  host: string,
  first: number,
  count = 1,
  bridge = 'red',
): Promise<void> {
  await store.transact((draft) => {
    for (let n = first; n < first + count; n++) {
      const id = `p${n}`
      const stations = [{ mac: macOf(n), addresses: [] }]
      draft.put('port', { id, kind: 'bridge', bridge, adminUp: true, stations })
      draft.put('binding', { id, host, interface: id })
    }
  })
}
