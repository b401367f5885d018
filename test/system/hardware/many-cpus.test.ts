/** The maps and counters of the datapath on a machine with 64 CPUs, each of which keeps free entries for itself. */
import { execFileSync } from 'node:child_process'
import { cpus } from 'node:os'
import test from 'ava'
import { capacityOf } from '../../../core/host/capacity.ts'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { writeU16 } from '../../../packet/bytes.ts'
import { checksum } from '../../../packet/checksum.ts'
import { fragmentFrame } from '../../../packet/fragment.ts'
import { type Ends, TrackedNet, turned, udp } from '../../datapath/suite-track.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

function fragmentsOf(ends: Ends): readonly Uint8Array[] {
  const long = new Uint8Array(1_000)
  long.set(udp(ends))
  writeU16(long, 16, long.length - 14)
  writeU16(long, 18, ends.dstPort)
  writeU16(long, 24, 0)
  writeU16(long, 24, checksum(long.subarray(14, 34)))
  return fragmentFrame(long, 600) ?? []
}

test('no CPU evicts the connections or fragments of another, and every packet is counted', (t) => {
  enterFreshNetwork()
  const taps = ['mda', 'mdb', 'mdc'].map((name) => new TapPort(name))
  const { flowLimit: flows, connectionLimit: connections, floodNodes } = capacityOf(2 ** 30)
  const datapath = openEbpfDatapath({ sizes: { flows, connections, floodNodes } })
  t.teardown(() => datapath.close())
  const world = {
    datapath,
    interfaces: taps.map(({ name }) => name),
    send: (name: string, frame: Uint8Array) => taps.find((tap) => tap.name === name)?.send(frame),
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen: () => world,
  }
  const net = new TrackedNet(world)
  t.is(cpus().length, 64)
  const all = cpus().map((_, cpu) => ({
    src: '10.0.0.1',
    dst: '10.0.0.2',
    srcPort: 1 + cpu,
    dstPort: 2,
  }))
  const nothing = new Uint8Array()
  // The program runs on the CPU that writes to the TAP device.
  for (const [cpu, ends] of all.entries()) {
    execFileSync('taskset', ['-cp', String(cpu), String(process.pid)])
    t.true(net.passes('there', udp(ends)))
    t.true(net.passes('back', fragmentsOf(turned(ends))[0] ?? nothing))
  }
  t.deepEqual(
    all.filter((ends) => !net.passes('back', fragmentsOf(turned(ends))[1] ?? nothing)),
    [],
  )
  t.deepEqual(
    all.filter((ends) => !net.passes('back', udp(turned(ends)))),
    [],
  )
  const counted = [...datapath.flows()].map(({ id }) => datapath.stats(id)?.packets ?? 0)
  t.deepEqual(
    counted.sort((a, b) => a - b),
    [64, 3 * 64],
  )
})
