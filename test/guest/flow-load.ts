/**
 * Runs in a guest, preferably with `npm run vm -- --icount`: `flow-load.js ours|peer [acl|adopt]`. Measures
 * the flow setup rate of MidoNet's forwarder or of ovs-vswitchd. Every packet is a new flow, first with 64 in
 * flight and then one at a time. The cost of the harness is measured with an existing flow and subtracted.
 * Prints one line of JSON.
 *
 * ovs-vswitchd initially keeps 10,000 flows, and only executes packets beyond that limit. To compare flow
 * setup, both sides warm up in stages and pause after each until their flows have expired. The run then
 * verifies that every measured packet installed a flow.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'
import { frame } from '../packet/frame.ts'
import { countUnkept, LoadError, startOurs, startPeer } from './flow-sides.ts'
import { senders, stationMac, stations } from './flow-world.ts'

const window = 64
const waitsInVain = 5_000
/** Packets of one flow, until the harness runs as fast as it will. */
const practice = 19_200
const [side = 'ours', policy = ''] = process.argv.slice(2)
const measured = 7_680
/** For `adopt`, which is about the next agent only, as many as make 10 000 flows. */
const warmUps =
  policy === 'adopt' ? [2_176] : [8_000, 12_000, 12_000, 12_000, 12_000, 12_000, 12_000]
/** A single round may include a rare garbage collection. */
const rounds = policy === 'adopt' ? 1 : 3
const alone = 200
/** Of those that come one at a time: until both sides run as fast as they will. */
const practiceAlone = policy === 'adopt' ? 0 : 1_000
/** Longer than either side keeps a flow that carries nothing: ovs-vswitchd 10 s, ours 30 s and a turn. */
const restMs = 45_000
const isAcl = policy === 'acl'

enterFreshNetwork()
const [a, b] = [new TapPort('mda'), new TapPort('mdb')]
const udp = (src: string, dst: string): Uint8Array =>
  frame(
    `eth(src=${src},dst=${dst}),eth_type(0x0800),ipv4(src=10.1.0.1,dst=10.1.0.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)`,
  )
const packet = udp(stationMac(0x0a, 0), stationMac(0x0b, 0))
const view = new DataView(packet.buffer, packet.byteOffset)
let number = 0

/** Changes the packet so that it belongs to a new flow: another pair of endpoints, or another connection. */
function renew(): void {
  number++
  if (isAcl) view.setUint16(34, 2_000 + (number % 60_000))
  else {
    view.setUint16(10, number % senders)
    view.setUint16(4, Math.floor(number / senders) % stations)
  }
}

function exchange(count: number, each: number, isNew: boolean): void {
  for (let sent = 0; sent < count; sent += each) {
    for (let index = 0; index < each; index++) {
      if (isNew) renew()
      a.send(packet)
    }
    expect(b, each)
  }
}

/**
 * Receives `count` packets from a port. With instruction counting, the clock jumps to the end of a wait
 * whenever nothing runs, which includes page faults served by the host. This therefore uses many short waits.
 * @throws LoadError on timeout
 */
function expect(port: TapPort, count: number): void {
  for (let left = count, vain = 0; left > 0; ) {
    const { length } = port.take()
    left -= length
    if (left > 0) port.wait(20)
    vain = length === 0 ? vain + 1 : 0
    if (vain === waitsInVain) throw new LoadError(`${left} of ${count} packets did not arrive`)
  }
}

/** Until the flows have gone, of which `adopt` wants many. */
function rest(): void {
  if (policy !== 'adopt') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, restMs)
}

/** The cost of a new flow, including the harness. */
function measureRound(): number {
  rest()
  // MidoNet expires an idle MAC entry after 15 s and ovs-vswitchd after 300 s, so both must learn them again.
  if (policy !== 'adopt') exchange(senders, window, true)
  return nanoseconds(() => exchange(measured, window, true)) / measured
}

function median(values: number[]): number {
  return values.sort((x, y) => x - y)[values.length >> 1] ?? 0
}

function nanoseconds(run: () => void): number {
  const start = process.hrtime.bigint()
  run()
  return Number(process.hrtime.bigint() - start)
}

/**
 * Packets that no flow of the peer's matched, as the module counts them. Of ours the flows found
 * by the next agent are counted instead: ovs-dpctl would redirect the upcalls of our datapath.
 */
function countMisses(): number {
  if (side === 'ours') return 0

  const { stdout } = spawnSync('ovs-dpctl', ['show'], { encoding: 'utf8' })
  return Number(/missed:(\d+)/.exec(stdout)?.[1] ?? 0)
}

function rssMb(pid: number): number {
  const kib = /^VmRSS:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]
  return Math.round(Number(kib) / 1024)
}

const started = side === 'ours' ? await startOurs(policy) : undefined
const pid = started === undefined ? startPeer(policy) : (started[0].pid ?? 0)
// Both sides learn the endpoints before the traffic starts.
for (let index = 0; index < stations; index++)
  b.send(udp(stationMac(0x0b, index), stationMac(0x0a, 0)))
expect(a, stations)
exchange(practice, window, false)
// Measure the harness first, so that deferred flow setup work is not attributed to it.
const idle = nanoseconds(() => exchange(measured, window, false)) / measured
for (const count of warmUps) {
  rest()
  exchange(count, window, true)
}
const before = countMisses()
const unkept = started === undefined ? countUnkept() : 0
const each = median(Array.from({ length: rounds }, measureRound))
for (let left = practiceAlone; left > 0; left--) exchange(1, 1, true)
const singly: number[] = []
for (let left = alone; left > 0; left--) singly.push(nanoseconds(() => exchange(1, 1, true)))
const firstPacket = median(singly)
const misses = countMisses() - before
if (started === undefined && countUnkept() > unkept)
  throw new LoadError('ovs-vswitchd has not set up all flows: its limit was reached')
const memory = rssMb(pid)
let adopted = { flows: 0, adoptMs: 0 }
if (started !== undefined) {
  started[0].kill('SIGKILL')
  const [next, adoptedMs] = await startOurs(policy)
  adopted = adoptedMs
  next.kill('SIGKILL')
}

console.log(
  JSON.stringify({
    side,
    policy,
    nanosecondsPerFlow: Math.round(each - idle),
    nanosecondsOfHarness: Math.round(idle),
    flowsPerSecond: Math.round(1e9 / (each - idle)),
    firstPacketUs: Math.round(firstPacket / 1000),
    rssMb: memory,
    // Only the last round's flows of MidoNet still exist.
    newFlows: (started === undefined ? rounds : 1) * measured + alone,
    misses: started === undefined ? misses : adopted.flows,
    ...adopted,
  }),
)
process.exit(0)
