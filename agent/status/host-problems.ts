/** What the host's own interfaces and routes keep from working. */
import { findOverlaps, type TakenSpace } from '../../driver/model/subnet.ts'
import type { PathStatus } from '../../forwarder/path-probe.ts'
import type { Reader } from '../../topology/store/store.ts'
import { underlayAddress } from '../host/underlay.ts'

/** A sentence for each, with what to do; networks by their ids. */
export function findHostProblems(
  reader: Reader,
  hostId: string,
  taken: readonly TakenSpace[],
  underlay: string | undefined,
): readonly string[] {
  const host = reader.get('host', hostId)
  const isJoined = underlay === undefined || !host || underlayAddress(host, underlay) !== undefined
  const used = new Set(
    reader.list('endpoint').flatMap((one) => (one.host === hostId ? [one.network] : [])),
  )
  const lacking = `no interface of this host has an address of ${underlay} (MIDONET_UNDERLAY)`
  return [
    ...(isJoined
      ? []
      : [`${lacking}, so no other host is reached; give it one, or change the setting`]),
    ...reader
      .list('network')
      .filter(({ id }) => used.has(id))
      .flatMap((network) =>
        findOverlaps(network, taken).map(({ cidr, owner }) => {
          const subnets = network.subnets.map(({ subnet }) => subnet).join(' ')
          const both = `network ${network.id} (${subnets}) and ${owner} (${cidr})`
          return `${both} share addresses, so one hides the other; change either`
        }),
      ),
  ]
}

/** What does not arrive at other hosts, with what to do. */
export function findPathProblems(reader: Reader, paths: readonly PathStatus[]): readonly string[] {
  return paths.flatMap(({ host, promised, mtu, isSilent }) => {
    const name = reader.get('host', host)?.name ?? host
    if (isSilent) return [`nothing that is sent to host ${name} arrives: ${openTunnel}`]
    if (mtu === 0) return []
    const what = `packets of up to ${mtu} bytes arrive at host ${name}, not of ${promised}`
    const advice = 'raise the MTU of the switches between, or give networks a smaller one'
    return [`${what}; senders are told so: ${advice}`]
  })
}

/** Why a tunnel is silent, mostly. */
export const openTunnel =
  'let the tunnel pass firewalls (UDP 4789 for VXLAN), or look at the network between'
