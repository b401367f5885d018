/**
 * The flow with a guard for a real packet. A plain simulation matches prefixes of addresses and ports, which
 * need masks of their own and can be as narrow as one client. A second simulation moves them into a guard.
 */
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import type { Guard } from '../../packet/guard.ts'
import { etherType, ipDst, ipSrc, tpPorts, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { NewFlow } from '../flow/installer.ts'
import { hasGuardedPorts, isPassive, predict } from './predict.ts'

/**
 * Returns the address that is probably external. A guard has only one, and the mask has the other one whole. That must
 * not split a short prefix, as on a path between two external networks.
 */
function openSideOf(read: FlowKey, isWorkload: boolean): Guard['side'] | undefined {
  const isShort = (bits: number) => bits !== 0 && (bits & 0x100) === 0
  if (isShort(ipDst(read))) return isShort(ipSrc(read)) && !isWorkload ? undefined : 'dst'
  if (isWorkload) return 'dst'
  return ipSrc(read) === 0 ? 'dst' : 'src'
}

/** Widens the flows of forwarded packets. */
export class Widening {
  readonly #topology: VirtualTopology
  /** The packet's own simulation is still in use. */
  readonly #sim = new Simulation()

  constructor(topology: VirtualTopology) {
    this.#topology = topology
  }

  /** Returns the flow for a packet that `plain` has forwarded, or undefined if the plain flow is the best. */
  flowFor(key: FlowKey, plain: Simulation): NewFlow | undefined {
    const { mask: read } = plain
    const isIpv6 = etherType(key) === etherTypeIpv6
    if ((!isIpv6 && etherType(key) !== etherTypeIpv4) || !isPassive(plain, true)) return undefined
    const port = this.#topology.ingressOf(key)
    const isWorkload = port?.kind === 'bridge' && port.hasStaticEntries
    if ((tpPorts(read) | ipDst(read) | (isWorkload ? 0 : ipSrc(read))) === 0) return undefined
    const side = openSideOf(read, isWorkload)
    if (side === undefined) return undefined
    const sim = this.#sim
    sim.admits = plain.admits
    const open = predict(this.#topology, key, side, sim, true)
    // The flow of one address must not depend on the other members of a group, which every lookup can change.
    const isExact = (side === 'src' ? ipSrc : ipDst)(open.mask) !== 0
    const { mask, guard, actions, tags } = isExact
      ? predict(this.#topology, key, 'ttl', sim, true)
      : open
    if (actions === undefined || (hasGuardedPorts(key) && tpSrc(mask) !== 0)) return undefined
    const { sources } = sim
    return { key, mask, guard, actions, tags, tagCount: tags.length, sources, endsMs: undefined }
  }
}
