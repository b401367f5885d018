/**
 * The time of each stage of the eBPF program for a packet of a known flow. Each figure is the difference between
 * two programs or flows, of which one has the stage. Its ratio is its share of the whole, and has no real goal.
 */
import { Assembler, r0, r1 } from '../../datapath/ebpf/assembler.ts'
import { loadProgram, testRun } from '../../datapath/ebpf/bpf.ts'
import { emitCounting, emitCpu } from '../../datapath/ebpf/cpu/program.ts'
import { emitExtract } from '../../datapath/ebpf/extract.ts'
import { FlowStore } from '../../datapath/ebpf/flow-store.ts'
import { shot, skb } from '../../datapath/ebpf/kernel.ts'
import { Programs, raiseMemoryLimit } from '../../datapath/ebpf/load.ts'
import { emitLookup } from '../../datapath/ebpf/lookup/program.ts'
import { closeMaps, createMaps, type Maps } from '../../datapath/ebpf/maps.ts'
import { callSensor, emitSensor } from '../../datapath/ebpf/sensor/program.ts'
import { SensorReader } from '../../datapath/ebpf/sensor/reader.ts'
import { emitWalk } from '../../datapath/ebpf/walk.ts'
import type { Action } from '../../packet/action.ts'
import { exact } from '../datapath/net.ts'
import { captures, fromHex } from '../packet/captures.ts'
import type { Row } from './row.ts'

/** A test run presents its packet as received by this interface, and sends nothing. */
const loopback = 1
const hello = fromHex(captures.udpHello)
const stages = Object.entries({
  key: emitExtract,
  clock: emitCpu,
  sensor: callSensor,
  lookup: emitLookup,
  counters: emitCounting,
})

/** Loads a program with the first stages. */
function loadFirst(count: number, maps: Maps): number {
  const a = new Assembler().mov(skb, r1)
  const chosen = stages.slice(0, count)
  for (const [, emit] of chosen) emit(a)
  a.label('failed').label('drop').label('miss').mov(r0, shot).exit()
  if (count > 0) emitWalk(a)
  if (chosen.some(([name]) => name === 'sensor')) emitSensor(a, true)
  return loadProgram('stages', a.finish(), maps.byName)
}

export function benchStages(): Row[] {
  raiseMemoryLimit()
  const maps = createMaps({ connections: 1024 })
  new SensorReader(maps.byName).setPoint(
    { kind: 'vport', number: loopback },
    { place: 1, entersOutbound: true },
  )
  const whole = new Programs('bench', maps).port.fd
  const flows = new FlowStore(maps, () => performance.now())
  const output: Action = { kind: 'output', port: loopback }
  const track: Action = { kind: 'track', zone: 1, mark: 1 }
  const addresses = Array.from({ length: 256 }, (_, at) => ({
    first: 4n * BigInt(at),
    last: 4n * BigInt(at) + 1n,
  }))
  const guard = {
    side: 'dst',
    isIpv6: false,
    minTtl: 2,
    ports: [],
    sourcePorts: [],
    addresses,
  } as const
  const variants = [
    ...['', ...stages.map(([name]) => name)].map((name, count) => ({
      name,
      fd: loadFirst(count, maps),
    })),
    { name: 'output', fd: whole },
    { name: 'validation', fd: whole, guard },
    { name: 'tracker', fd: whole, guard, actions: [track, output] },
  ]
  const times = variants.map(() => Number.POSITIVE_INFINITY)
  for (let round = 0; round < 40; round++)
    for (const [at, variant] of variants.entries()) {
      const match = {
        ...exact(hello, loopback),
        ...('guard' in variant && { guard: variant.guard }),
      }
      const id = flows.install(
        match,
        ('actions' in variant && variant.actions) || [output],
        () => undefined,
      )
      times[at] = Math.min(times[at] ?? 0, testRun(variant.fd, hello, 20_000).ns)
      flows.remove(id)
    }
  closeMaps(maps)
  return variants.slice(1).map(({ name }, at) => ({
    ...{ name: `stage-${name}`, unit: 'ns', goal: 1, better: 'lower' },
    ours: Math.max(0, (times[at + 1] ?? 0) - (times[at] ?? 0)),
    peer: times.at(-1) ?? null,
  }))
}
