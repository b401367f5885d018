/** An eBPF datapath with maps of its own, whose ports are TAP devices. */
import type { ExecutionContext } from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import type { MapSizes } from '../../../datapath/ebpf/maps.ts'
import type { World } from '../../datapath/net.ts'
import type { TapPort } from './tap-port.ts'

/** Opens the datapath until the end of a test. It is swept like an agent's, but only when packets are sent. */
export function openTapWorld(t: ExecutionContext, taps: readonly TapPort[], sizes: MapSizes) {
  const datapath = openEbpfDatapath({ sizes })
  let sweepMs = 0
  const world: World = {
    datapath,
    interfaces: taps.map(({ name }) => name),
    send(name, frame) {
      if (performance.now() >= sweepMs) {
        datapath.connections.sweep()
        sweepMs = performance.now() + 250
      }
      taps.find((tap) => tap.name === name)?.send(frame)
    },
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen: () => world,
  }
  t.teardown(() => {
    for (const { number } of datapath.ports()) datapath.removePort(number)
    datapath.close()
  })
  datapath.connections.count()
  return { world, connections: datapath.connections }
}
