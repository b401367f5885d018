/** Problems of load balancers. */
import type { Catalog } from './catalog.ts'

interface Pool {
  readonly balancer: string
  readonly pool: string
  readonly members: number
  /** The number of members that fail their health check. */
  readonly failing: number
  /** The members with their conditions, if their containers or hosts are the cause. */
  readonly idle?: string
}

function causeOf({ members, failing, idle }: Pool): string {
  if (idle !== undefined) return `start or repair ${idle}`
  if (members === 0) return "add a member of the VIP's address family"
  if (failing === 0) return 'all members are down or have weight 0, so enable one'
  return `the health check fails for ${failing} of ${members} members, so check that they run and listen on their port`
}

/** The reason for which the agents balance a router's connections, instead of the kernels. */
export interface FlowStateCause {
  readonly code: 'datapath' | 'version' | 'gateway' | 'distant' | 'nested'
  /** The name of the responsible host, unless it is this one. */
  readonly host?: string
}

/** Returns the reason as a clause. */
export function flowStateText({ code, host }: FlowStateCause): string {
  const name = host === undefined ? 'this host' : `host ${host}`
  return {
    datapath: `${name} uses Open vSwitch or a kernel without BTF`,
    version: `${name} is down and has not reported its datapath`,
    gateway:
      'its router has a gateway, a NAT or redirect rule on a network, or a port without static addresses',
    distant: "a member is not on one of its router's networks",
    nested: 'a member has the address of a VIP',
  }[code]
}

/** The catalog of load balancer problems. */
export const balancerProblems = {
  'pool-no-healthy-member': (p: Pool) =>
    `load balancer ${p.balancer}: pool ${p.pool} has no healthy member and accepts no connections; ${causeOf(p)}`,
  'vip-port-taken': (p: { readonly vip: string; readonly port: string; readonly owner?: string }) =>
    `${p.vip}: port ${p.port} is not published on this host` +
    (p.owner === undefined
      ? ' yet, because a program that is starting may need it; wait up to two minutes'
      : `, because ${p.owner} has it; free the port, or publish another one`),
  'pool-table-full': (p: { readonly vips: readonly string[] }) =>
    `the kernel's table of pools is full, so new connections to ${p.vips.join(', ')} can fail; remove unused pools`,
  'persistence-limit': () =>
    'the table of persistent clients is full, so a change of a pool can move newer clients; ' +
    'turn persistence off for the VIPs that do not need it',
} satisfies Catalog
