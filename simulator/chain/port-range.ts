/** The part of a flow's mask or guard that a match on a range of destination ports needs. */
import { tpDst } from '../../packet/key-fields.ts'
import type { Exclusions } from '../table/guard.ts'
import { bitsForRange } from '../table/port-bits.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Records that the result depends on whether the destination port is in a range. */
export function seeDstPortRange(sim: Simulation, first: number, last: number): void {
  if (sim.guard?.ports === undefined) sim.seeTpDstWithin(bitsForRange(tpDst(sim.work), first, last))
  else guardPortRange(sim, sim.guard.ports, first, last)
}

function guardPortRange(sim: Simulation, ports: Exclusions, first: number, last: number): void {
  const port = tpDst(sim.work)
  ports.named.add([{ first: BigInt(first), last: BigInt(last) }])
  if (port < first || port > last) {
    ports.excludePorts(first, last)
    return
  }
  // A packet finds the flow of a single port by its hash, and need not try those of all other ports.
  if (first === last) sim.seeTpDst()
  ports.excludePorts(0, first - 1)
  ports.excludePorts(last + 1, 0xffff)
}
