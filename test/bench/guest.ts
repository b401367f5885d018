/**
 * Benchmarks in a QEMU guest that counts one instruction as one nanosecond, so that the figures are
 * reproducible on any machine. They compare the Open vSwitch datapath with ovs-vswitchd, and measure the
 * simulator alone.
 */
import { runInVm } from '../vm/vm.ts'
import type { Row } from './row.ts'
import { BenchError } from './sim-world.ts'

/** The figures that flow-load.ts prints. */
interface FlowLoad {
  readonly flowsPerSecond: number
  readonly firstPacketUs: number
  readonly rssMb: number
  readonly newFlows: number
  readonly misses: number
  readonly adoptMs: number
}

/** Compares flow setup, first-packet latency, memory and adoption with ovs-vswitchd in one guest. */
export async function* benchOvs(): AsyncGenerator<Row> {
  const loads: FlowLoad[] = []
  for (const args of ['ours', 'peer', 'ours acl', 'peer acl', 'ours adopt']) {
    const [line] = await jsonLines(`node build/test/guest/flow-load.js ${args}`)
    loads.push(readLoad(line))
  }
  const [ours, peer, oursAcl, peerAcl, adopt] = loads
  if (!ours || !peer || !oursAcl || !peerAcl || !adopt)
    throw new BenchError('a guest printed no result')
  const lower = { peer: null, better: 'lower' } as const
  yield* [
    versus('ovs-new-flows', 'flows/s', ours.flowsPerSecond, peer.flowsPerSecond, 1.5, 'higher'),
    versus('ovs-first-packet', 'us', ours.firstPacketUs, peer.firstPacketUs, 1, 'lower'),
    versus(
      'ovs-acl-new-flows',
      'flows/s',
      oursAcl.flowsPerSecond,
      peerAcl.flowsPerSecond,
      1.5,
      'higher',
    ),
    { name: 'ovs-memory', unit: 'MB', ours: adopt.rssMb, goal: 100, ...lower },
    { name: 'ovs-adopt', unit: 'ms', ours: adopt.adoptMs, goal: 2000, ...lower },
  ]
  yield* await benchSteady()
}

/**
 * Compares new connections into a security group with ovs-vswitchd and OVN, each in its own guest. The
 * `-conn` rows use real TCP, and the `-echo` rows use one frame in each direction.
 */
export async function benchGroupOnModule(): Promise<Row[]> {
  const lines: unknown[] = []
  for (const side of ['ours', 'peer', 'ovn'])
    lines.push((await jsonLines(`node build/test/guest/group-load.js ${side}`))[0])
  const [ours, ovs, ovn] = lines
  const rows = (kind: string, figure: string): Row[] => [
    versus(`ct-ovs-${kind}`, '1/s', numberOf(ours, figure), numberOf(ovs, figure), 1, 'higher'),
    versus(`ct-ovn-${kind}`, '1/s', numberOf(ours, figure), numberOf(ovn, figure), 2.2, 'higher'),
  ]
  return [...rows('conn', 'connectionsPerSecond'), ...rows('echo', 'echoesPerSecond')]
}

/** Compares encrypted TCP with the kernel's bridge and VXLAN, over the same WireGuard and over IPsec. */
export async function benchEncryption(): Promise<Row[]> {
  const [line] = await jsonLines('node build/test/bench/encrypted-load.js')
  const row = (name: string, side: string, goal: number): Row => {
    const figures: unknown = Reflect.get(Object(line), side)
    return versus(
      name,
      'Mbit/s',
      numberOf(figures, 'ours'),
      numberOf(figures, 'peer'),
      goal,
      'higher',
    )
  }
  // The guest has no AES instructions, so the second row has no goal.
  return [row('encrypted-tcp', 'wireGuard', 0.95), row('encrypted-tcp-ipsec', 'ipsec', 0)]
}

/** Compares a connection to a VIP on two hosts with VXLAN and IPVS, as Docker's overlay driver sets them up. */
export async function benchVipCost(): Promise<Row[]> {
  const [line] = await jsonLines('node build/test/bench/vip-load.js')
  return [
    versus(
      'vip-hosts-ipvs',
      'instructions',
      numberOf(line, 'vip'),
      numberOf(line, 'peer'),
      1,
      'lower',
    ),
  ]
}

/** Measures throughput and round trips after all flows are installed. */
async function benchSteady(): Promise<Row[]> {
  const lines: unknown[] = []
  for (const side of ['ours', 'peer'])
    lines.push((await jsonLines(`node build/test/guest/steady-load.js ${side}`))[0])
  const [ours, peer] = lines
  const row = (name: string, unit: string, figure: string): Row =>
    versus(name, unit, numberOf(ours, figure), numberOf(peer, figure), 0.98, 'higher')
  return [row('ovs-tcp-stream', 'Mbit/s', 'mbitPerSecond'), row('ovs-rr', '1/s', 'tripsPerSecond')]
}

function versus(
  name: string,
  unit: string,
  ours: number,
  peer: number,
  goal: number,
  better: Row['better'],
): Row {
  return { name, unit, ours, peer, goal, better }
}

/** @throws BenchError when not every packet was a new flow */
function readLoad(line: unknown): FlowLoad {
  const load = {
    flowsPerSecond: numberOf(line, 'flowsPerSecond'),
    firstPacketUs: numberOf(line, 'firstPacketUs'),
    rssMb: numberOf(line, 'rssMb'),
    newFlows: numberOf(line, 'newFlows'),
    misses: numberOf(line, 'misses'),
    adoptMs: numberOf(line, 'adoptMs'),
  }
  if (load.misses < load.newFlows)
    throw new BenchError(`only ${load.misses} of ${load.newFlows} flows were new`)
  return load
}

/** @throws BenchError */
function numberOf(line: unknown, name: string): number {
  const value: unknown = typeof line === 'object' && line !== null ? Reflect.get(line, name) : line
  if (typeof value !== 'number') throw new BenchError(`the guest did not report ${name}`)
  return value
}

const simGoals = {
  'sim-bridge': 4_000,
  'sim-router': 10_000,
  'sim-rules-100': 20_000,
  'sim-stateful': 20_000,
  'sim-snat': 25_000,
  'sim-vip': 25_000,
} as const

/** Counts the instructions of one simulation, including the flow's installation in the in-memory datapath. */
export async function benchSimCost(): Promise<Row[]> {
  const [line] = await jsonLines('node build/test/guest/sim-cost.js')
  const costOf = (name: string): number => numberOf(line, name)
  return [
    ...Object.entries(simGoals).map(([name, goal]) => ({
      name,
      unit: 'instructions',
      ours: costOf(name),
      peer: null,
      goal,
      better: 'lower' as const,
    })),
    versus(
      'sim-rules-10000',
      'instructions',
      costOf('sim-rules-10000'),
      costOf('sim-rules-100'),
      2,
      'lower',
    ),
  ]
}

/** Runs a command in a counting guest and parses its JSON lines. @throws BenchError */
async function jsonLines(command: string): Promise<readonly unknown[]> {
  const { status, output } = await runInVm(command, { icount: true, timeoutS: 1800 })
  if (status !== 0) throw new BenchError(`${command} ended with ${status} in the guest: ${output}`)
  return output
    .split('\n')
    .filter((line) => line.startsWith('{'))
    .map((line) => JSON.parse(line))
}
