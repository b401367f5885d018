/**
 * The netfilter timeout policies of MidoNet's connections (linux/netfilter/nfnetlink_cttimeout.h). There is
 * one policy per protocol, and `ct` names it. The host's settings are unchanged and apply to other protocols.
 */
import { idleMs } from '../../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { DatapathError } from '../../datapath.ts'
import { flag, PayloadWriter } from '../../linux/netlink.ts'
import { be16, be32 } from './entry.ts'
import type { ConntrackTable } from './table.ts'

/** NFNL_SUBSYS_CTNETLINK_TIMEOUT, and enum ctnl_timeout_msg_types. */
const message = { create: 0x800, remove: 0x802 } as const
const attr = { name: 1, family: 2, protocol: 3, data: 4 } as const
const afInet = 2
const afInet6 = 10

/** In the order of enum ctattr_timeout_tcp. */
const tcpMs = Object.values({
  synSent: idleMs.tcpNew,
  synReceived: idleMs.tcpHalfOpen,
  established: idleMs.tcp,
  finWait: idleMs.tcpHalfClosed,
  closeWait: idleMs.tcpHalfClosed,
  lastAck: idleMs.tcpClosed,
  timeWait: idleMs.tcpClosed,
  close: idleMs.tcpReset,
})

interface Policy {
  readonly name: string
  readonly isIpv6: boolean
  readonly protocol: number
  /** The values of attributes 1, 2, and so on. */
  readonly statesMs: readonly number[]
}

const policies: readonly Policy[] = [false, true].flatMap((isIpv6) => {
  const policy = (name: string, protocol: number, statesMs: readonly number[]): Policy => ({
    name: `midonet-${name}${isIpv6 ? 6 : 4}`,
    isIpv6,
    protocol,
    statesMs,
  })
  return [
    policy('tcp', protoTcp, tcpMs),
    policy('udp', protoUdp, [idleMs.udpNew, idleMs.udp]),
    policy('icmp', isIpv6 ? protoIcmpv6 : protoIcmp, [idleMs.icmp]),
  ]
})

/** The name of the policy for a protocol, if there is one. */
export function policyOf(protocol: number, isIpv6: boolean): string | undefined {
  return policies.find((policy) => policy.protocol === protocol && policy.isIpv6 === isIpv6)?.name
}

/** Creates or updates the policies. @throws DatapathError */
export function setPolicies(table: ConntrackTable): void {
  for (const { name, isIpv6, protocol, statesMs } of policies) {
    const payload = named(name)
      .attribute(attr.family, be16(isIpv6 ? afInet6 : afInet))
      .attribute(attr.protocol, Uint8Array.of(protocol))
      .nest(attr.data, (data) => {
        for (const [at, ms] of statesMs.entries()) data.attribute(at + 1, be32(ms / 1000))
      })
    table.request(`set timeouts ${name}`, message.create, flag.create | flag.replace, payload, [])
  }
}

/** Removes the policies. Returns false while a flow refers to one. @throws DatapathError */
export function removePolicies(table: ConntrackTable): boolean {
  try {
    for (const { name } of policies)
      table.request(`remove timeouts ${name}`, message.remove, 0, named(name), ['ENOENT'])
    return true
  } catch (error) {
    if (error instanceof DatapathError && error.code === 'EBUSY') return false
    throw error
  }
}

function named(name: string): PayloadWriter {
  return new PayloadWriter().u32(0).attributeText(attr.name, name)
}
