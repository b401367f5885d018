/** The eBPF program's time per packet when the last of all masks matches, compared with a single mask. */
import { testRun } from '../../datapath/ebpf/bpf.ts'
import { FlowStore } from '../../datapath/ebpf/flow-store.ts'
import { masksMax } from '../../datapath/ebpf/layout.ts'
import { Programs, raiseMemoryLimit } from '../../datapath/ebpf/load.ts'
import { closeMaps, createMaps } from '../../datapath/ebpf/maps.ts'
import { createKey } from '../../packet/flow-key.ts'
import { exact } from '../datapath/net.ts'
import { captures, fromHex } from '../packet/captures.ts'
import type { Row } from './row.ts'

/** A test run presents its packet as received by this interface, and sends nothing. */
const loopback = 1

export function benchMasks(): Row[] {
  raiseMemoryLimit()
  const [ours, peer] = [measure(masksMax), measure(1)]
  // Trying every mask takes about ten times as long.
  return [{ name: 'ebpf-masks', unit: 'ns', ours, peer, goal: 3, better: 'lower' }]
}

function measure(maskCount: number): number {
  const maps = createMaps()
  const program = new Programs('bench', maps).port.fd
  const flows = new FlowStore(maps, () => performance.now())
  const hello = fromHex(captures.udpHello)
  for (let index = 1; index < maskCount; index++) {
    const mask = createKey()
    mask[0] = 0xffff_ffff
    mask[18] = index
    flows.install({ key: createKey().fill(99), mask }, [], () => undefined)
  }
  flows.install(exact(hello, loopback), [{ kind: 'output', port: loopback }], () => undefined)
  const times = Array.from({ length: 7 }, () => testRun(program, hello, 20_000).ns)
  closeMaps(maps)
  return Math.min(...times)
}
