/** Detection of problems in the host's own interfaces and routes, and in the paths to other hosts. */

import { portRemedy, tunnelRemedy, zoneBetween, zonesOf } from '../../cluster/tunnels.ts'
import { underlayAddress } from '../../core/host/underlay.ts'
import { findOverlaps, type TakenSpace } from '../../driver/model/network/subnet.ts'
import type { PathStatus } from '../../forwarder/path-probe.ts'
import { tunnelName } from '../../names/interface-name.ts'
import { displayName, type Names } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import { withPort } from '../../topology/cidr.ts'
import type { Host } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'

/**
 * Returns a problem if the host has no address in the underlay subnet, or another host has the same. `host` has the
 * kernel's interfaces, because the stored ones may be outdated. `isSetting` is false for a cluster's address.
 */
export function findUnderlayProblems(
  reader: Reader,
  host: Host,
  underlay: string,
  isSetting: boolean,
): readonly Problem[] {
  const address = underlayAddress(host, underlay)
  if (address === undefined) return [{ code: 'underlay-address-missing', underlay, isSetting }]
  return reader
    .list('host')
    .filter((other) => other.id !== host.id && underlayAddress(other, address) !== undefined)
    .filter(({ id }) => !isTranslated(reader, id, address))
    .flatMap(({ id, name }): readonly Problem[] => {
      const other = { host: name, id, address }
      if (reader.get('hostAlive', id) === undefined) return [{ code: 'host-replaced', ...other }]
      const hasAddress = referrers(reader, 'zoneMember', 'host', id).some(
        (member) => member.address === address,
      )
      return hasAddress ? [{ code: 'underlay-address-taken', ...other, isSetting }] : []
    })
}

/** Returns whether other hosts reach a host at another address. Behind NAT, two hosts can have the same own one. */
function isTranslated(reader: Reader, host: string, address: string): boolean {
  const endpoint = reader.get('hostKey', host)?.endpoint
  if (endpoint !== undefined) return !endpoint.startsWith(withPort(address, ''))
  return referrers(reader, 'zoneMember', 'host', host).some(({ local }) => local === address)
}

/** Returns the overlaps between the host's address ranges and the networks that have containers on it. */
export function findOverlapProblems(
  reader: Reader,
  hostId: string,
  taken: readonly TakenSpace[],
  names: Names,
): readonly Problem[] {
  const used = new Set(referrers(reader, 'endpoint', 'host', hostId).map(({ network }) => network))
  return reader
    .list('network')
    .filter(({ id }) => used.has(id))
    .flatMap((network) =>
      findOverlaps(network, taken).map(({ cidr, owner }) => ({
        code: 'subnet-overlap',
        network: displayName(network.id, names),
        subnets: network.subnets.map(({ subnet }) => subnet),
        owner,
        cidr,
      })),
    )
}

/** Adds the command that ends the conflict of a tunnel's port. The forwarder knows only the interface. */
export function withPortRemedy(reader: Reader, hostId: string, problem: Problem): Problem {
  if (problem.code !== 'tunnel-interface-failed' || !problem.isPortTaken) return problem
  const zone = zonesOf(reader, hostId).find(
    ({ encapsulation, udpPort }) => tunnelName(encapsulation, udpPort) === problem.name,
  )
  return zone === undefined ? problem : { ...problem, remedy: portRemedy(zone) }
}

/** Returns a problem for each host that tunnel probes do not reach, or reach only with a reduced MTU. */
export function findPathProblems(
  reader: Reader,
  hostId: string,
  paths: readonly PathStatus[],
): readonly Problem[] {
  return paths.flatMap(({ host: id, promised, mtu, isSilent }): readonly Problem[] => {
    const host = reader.get('host', id)?.name ?? id
    if (isSilent)
      return [
        { code: 'host-unreachable', host, remedy: tunnelRemedy(zoneBetween(reader, hostId, id)) },
      ]
    return mtu === 0 ? [] : [{ code: 'path-mtu-too-small', host, mtu, expected: promised }]
  })
}
