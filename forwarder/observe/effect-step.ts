/** Conversion of a simulation's side effects to trace steps. */
import { formatIp, formatIpv6 } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'
import { type EffectStep, ref, type TracedTuple } from '../../simulator/explain/step.ts'
import type { StateKey } from '../../simulator/state/entry.ts'
import type { Effect } from '../../simulator/walk/effect.ts'

/** Returns the step that describes an effect, or undefined for an effect that is only bookkeeping. */
export function effectStep(effect: Effect): EffectStep | undefined {
  switch (effect.kind) {
    case 'learnMac':
      return { code: 'learn-mac', port: effect.port.id }
    case 'changeMac':
      return { code: 'change-mac', port: effect.change.port }
    case 'learnAddress':
      return { code: 'learn-address', bridge: ref(effect.port.bridge) }
    case 'learnNeighbor':
    case 'learnNeighbor6':
      return { code: 'learn-neighbor', port: effect.port.id }
    case 'echo':
      return { code: 'send-echo-reply', port: effect.port.id }
    case 'icmpError':
    case 'icmp6Error': {
      const code = effect.kind === 'icmpError' ? 'send-icmp-error' : 'send-icmpv6-error'
      return { code, port: effect.port.id, type: effect.type, icmpCode: effect.code }
    }
    case 'advertise':
      return { code: 'send-neighbor-advertisement', port: effect.port.id }
    case 'advertiseRouter':
      return { code: 'send-router-advertisement', port: effect.port.id }
    case 'rejection':
      return { code: 'send-rejection', port: effect.port.id }
    case 'dhcp': {
      const { lease } = effect
      const address =
        'addresses' in lease ? lease.addresses.map(formatIpv6).join(', ') : formatIp(lease.address)
      return { code: 'send-dhcp-reply', address }
    }
    case 'addState': {
      const { forward, backward } = effect.entry
      return { code: 'add-connection', original: tupleOf(forward), reply: tupleOf(backward) }
    }
    case 'forgetConnection':
      return { code: 'delete-connection' }
    case 'addFragment':
      return { code: 'track-fragments' }
    case 'wantPorts':
      return { code: 'request-snat-ports', held: effect.held.size }
    case 'probeAnswer':
      return { code: 'member-healthy', member: effect.probe.monitored.member.id }
    case 'stick':
      return { code: 'add-affinity', client: formatIp(effect.client), member: effect.member }
    case 'useState':
      return undefined
  }
}

function tupleOf({ src, dst, ports, entry }: StateKey): TracedTuple {
  const format = (address: number): string => {
    if (entry.book === undefined) return formatIp(address)
    const words = entry.book.wordsOf(address)
    return words === undefined ? '?' : `[${formatWords6(words)}]`
  }
  return { src: format(src), srcPort: ports & 0xffff, dst: format(dst), dstPort: ports >>> 16 }
}
