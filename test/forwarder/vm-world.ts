/** A router on three hosts whose topology declares no VM addresses. */
import { Cluster } from './cluster.ts'
import { type Vm, Vms } from './vms.ts'
import { put } from './world.ts'

/** Returns the MAC address of VM `n`. */
export const mac = (n: number): string => `02:00:00:00:00:0${n}`

/** Builds a router between bridge blue, which has a client, and bridge red, whose ports are on other hosts. */
export function vmWorld(): { cluster: Cluster; vms: Vms; client: Vm } {
  const cluster = new Cluster(['h1', 'h2', 'h3'])
  cluster.put(
    put('router', { id: 'r', adminUp: true }),
    ...(['red', 'blue'] as const).flatMap((id, at) => [
      put('bridge', { id, adminUp: true }),
      put('port', { id: `${id}-r`, kind: 'bridge', bridge: id, adminUp: true, peer: `r-${id}` }),
      put('port', {
        id: `r-${id}`,
        kind: 'router',
        router: 'r',
        adminUp: true,
        peer: `${id}-r`,
        mac: `02:00:00:00:e0:0${at + 1}`,
        addresses: [`10.${at + 1}.0.1/24`],
        addresses6: [`fd00:${at + 1}::1/64`],
      }),
    ]),
  )
  const vms = new Vms(cluster)
  const client = vms.add({
    port: 'client',
    mac: mac(9),
    addresses: ['10.2.0.9', 'fd00:2::9'],
    gateway: '02:00:00:00:e0:02',
  })
  plug(cluster, 'client', 'blue', 'h3')
  return { cluster, vms, client }
}

/** Adds a bridge port and binds it on a host. */
export function plug(cluster: Cluster, port: string, bridge: string, host: string): void {
  cluster.put(put('port', { id: port, kind: 'bridge', bridge, adminUp: true }))
  cluster.bind(port, host)
}

/** The router's MAC address on red. */
export const gateway = '02:00:00:00:e0:01'
