import { readFileSync } from 'node:fs'
import { release } from 'node:os'
import test from 'ava'
import { DatapathError } from '../../../datapath/datapath.ts'
import { Assembler, r0, r3 } from '../../../datapath/ebpf/assembler.ts'
import { loadProgram, testRun } from '../../../datapath/ebpf/bpf.ts'
import { FlowStore } from '../../../datapath/ebpf/flow-store.ts'
import { context, gsoByFragments } from '../../../datapath/ebpf/kernel.ts'
import { masksMax, meter, table } from '../../../datapath/ebpf/layout.ts'
import { Programs, raiseMemoryLimit } from '../../../datapath/ebpf/load.ts'
import { createMaps } from '../../../datapath/ebpf/maps.ts'
import { MeterTable } from '../../../datapath/ebpf/meter.ts'
import { createKey } from '../../../packet/flow-key.ts'
import { parseActions } from '../../../packet/text.ts'
import { exact } from '../../datapath/net.ts'
import { stayOnOneCpu } from '../../lab/datapath/cpu-affinity.ts'
import { enterFreshNetwork } from '../../lab/datapath/tap-port.ts'
import { captures, fromHex } from '../../packet/captures.ts'

// A program that is run by hand sees its packet come from the loopback interface.
const loopback = 1
const dropped = 2 // linux/pkt_cls.h: TC_ACT_SHOT
const redirected = 7 // linux/pkt_cls.h: TC_ACT_REDIRECT

enterFreshNetwork()
raiseMemoryLimit()

test('the mask that matched a packet is tried first for the next one', (t) => {
  const maps = createMaps()
  const program = new Programs('test', maps).port.fd
  const flows = new FlowStore(maps, () => performance.now())
  const hello = fromHex(captures.udpHello)
  const maskOf = (index: number) => {
    const mask = createKey()
    mask[0] = 0xffff_ffff
    mask[18] = index
    return mask
  }
  for (let index = 1; index < masksMax; index++)
    flows.install({ key: createKey().fill(99), mask: maskOf(index) }, [], () => undefined)
  const match = exact(hello, loopback)
  flows.install(match, [{ kind: 'output', port: loopback }], () => undefined)
  t.is(flows.maskCount, masksMax)
  t.is(testRun(program, hello).result, redirected)

  // An overlapping flow under the first mask shows in which order the masks are tried.
  flows.install({ key: match.key, mask: maskOf(1) }, [], () => undefined)
  t.is(testRun(program, hello).result, redirected)
  maps.cpus.bytes.fill(0)
  t.is(testRun(program, hello).result, dropped, 'without hints the first mask wins')
})

test.serial("the removal of a flow voids only that flow's cached results", (t) => {
  stayOnOneCpu(t)
  const maps = createMaps({ connections: 1024 })
  const program = new Programs('test', maps).port.fd
  const flows = new FlowStore(maps, () => performance.now())
  const hello = fromHex(captures.udpHello)
  const install = (port: number) =>
    flows.install(exact(hello, port), [{ kind: 'output', port: loopback }], () => undefined)
  const [own, other] = [install(loopback), install(99)]
  t.is(testRun(program, hello).result, redirected)
  // Without its mask, only the cache finds the flow.
  maps.table.view.setUint32(table.masks, 0)
  flows.remove(other)
  t.is(testRun(program, hello).result, redirected)
  flows.remove(own)
  t.is(maps.table.view.getUint32(table.misses, true), 0)
  testRun(program, hello)
  t.is(maps.table.view.getUint32(table.misses, true), 1)
})

test('a rejected program is reported with the verifier log', (t) => {
  const assembler = new Assembler()
  // Reads a register that nothing was written to.
  assembler.mov(r0, r3).exit()
  const error = t.throws(() => loadProgram('broken', assembler.finish(), {}), {
    instanceOf: DatapathError,
  })
  t.regex(error?.message ?? '', /loading program broken: EACCES.*verifier log:\s(.|\n)*R3 !read_ok/)
})

test('all programs load with a margin and forward, also without BTF', (t) => {
  t.timeout(600_000)
  const maps = createMaps({ connections: 1024 })
  const [typed, untyped] = [new Programs('test', maps), new Programs('test', maps, [], false)]
  for (const { port, tunnel, execute } of [typed, untyped])
    for (const { fd } of [port, tunnel, execute]) {
      // Linux reports the figure from 5.16. The next release of a kernel may need more.
      const info = readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8')
      const verified = Number(/^verified_insns:\s*(\d+)/m.exec(info)?.[1])
      if (Number.isNaN(verified) && release().startsWith('5.')) continue
      t.true(verified < 600_000, `the verifier took ${verified} of its 1,000,000 steps`)
    }
  const hello = fromHex(captures.udpHello)
  const flows = new FlowStore(maps, () => performance.now())
  flows.install(exact(hello, loopback), [{ kind: 'output', port: loopback }], () => undefined)
  for (const { port } of [typed, untyped]) t.is(testRun(port.fd, hello).result, redirected)
})

test('the segments of an SCTP packet count, and not the marker in its gso_size', (t) => {
  const maps = createMaps({ connections: 1024 })
  const program = new Programs('test', maps).port.fd
  const flows = new FlowStore(maps, () => performance.now())
  const [headers, payload, segments] = [14 + 20 + 12, 1000, 3]
  const frame = new Uint8Array(headers + segments * payload)
  frame.set(fromHex(captures.udpHello).subarray(0, 38))
  frame[23] = 132
  new DataView(frame.buffer).setUint16(16, frame.length - 14)
  const offload = new Uint32Array(context.gsoSize / 4 + 1)
  offload[context.gsoSegments / 4] = segments
  offload[context.gsoSize / 4] = gsoByFragments
  const run = (actions: string) => {
    const flow = flows.install(exact(frame, loopback), parseActions(actions), () => undefined)
    const { result } = testRun(program, frame, 1, new Uint8Array(offload.buffer))
    flows.remove(flow)
    return result
  }
  const within = (size: number) => run(`check_pkt_len(size=${size},gt(drop),le(${loopback}))`)
  t.deepEqual([within(headers + payload), within(headers + payload - 1)], [redirected, dropped])

  // A byte costs a second at this rate, and the bucket then has no room for a second packet.
  const meters = new MeterTable(maps.byName.meters)
  meters.set(1, { kbps: 0.008, burstKb: 0.008 })
  const before = process.hrtime.bigint()
  t.is(run(`meter(1),${loopback}`), redirected)
  maps.byName.meters.keyWords[0] = 1
  t.true(maps.byName.meters.lookup())
  const costNs = maps.byName.meters.valueView.getBigUint64(meter.emptyAt, true) - before
  t.is(Number(costNs / 1_000_000_000n), segments * (headers + payload))
})
