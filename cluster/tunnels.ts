/** The tunnels between hosts and their encryption, as the hosts have published them. */
import { wireGuardPort } from '../datapath/linux/wireguard.ts'
import { wireGuardInterface } from '../names/interface-name.ts'
import type { TunnelZone } from '../topology/model.ts'
import { referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { encryptedZone, ownTunnelPort, udpPortOf } from '../topology/tunnel.ts'

/** Returns the zones that a host uses, in order of preference. */
export function zonesOf(reader: Reader, host: string): readonly TunnelZone[] {
  return zoneIdsOf(reader, host).flatMap((id) => reader.get('tunnelZone', id) ?? [])
}

function zoneIdsOf(reader: Reader, host: string): readonly string[] {
  const isEncryptedOnly = reader.get('hostKey', host)?.mode === 'on'
  return referrers(reader, 'zoneMember', 'host', host)
    .map(({ zone }) => zone)
    .filter((zone) => !isEncryptedOnly || zone === encryptedZone)
    .sort()
}

/** Returns the zone that carries the traffic between two hosts, if they share one. */
export function zoneBetween(reader: Reader, host: string, other: string): TunnelZone | undefined {
  const theirs = zoneIdsOf(reader, other)
  return zonesOf(reader, host).find(({ id }) => theirs.includes(id))
}

/** Returns what the firewalls between two hosts must allow for a zone. */
export function transportOf(zone: TunnelZone): string {
  const port = zone.id === encryptedZone ? wireGuardPort : udpPortOf(zone)
  return port === undefined ? 'IP protocol 47 (GRE)' : `UDP ${port}`
}

/** Returns the remedy for a tunnel that delivers nothing. */
export function tunnelRemedy(zone: TunnelZone | undefined): string {
  if (zone === undefined) return 'compare the zones of the hosts in midonet host list'
  const outer = `allow ${transportOf(zone)} in both directions through all firewalls between the hosts`
  return zone.id === encryptedZone
    ? `${outer}, and UDP ${udpPortOf(zone)} on the interface ${wireGuardInterface} in their own firewalls`
    : `${outer}. If one is behind NAT, which only encrypted tunnels pass, run midonet cluster encrypt on`
}

/** Returns the remedy for a zone whose port another program needs. */
export function portRemedy(zone: TunnelZone): string {
  const port = udpPortOf(zone) === ownTunnelPort ? ownTunnelPort + 1 : ownTunnelPort
  const firewalls = zone.id === encryptedZone ? '' : `, once the firewalls allow UDP ${port}`
  return `move the tunnels of all hosts${firewalls}: midonet cli -e 'tunnel-zone ${zone.id} set port ${port}'`
}

/**
 * Returns whether all traffic between hosts is encrypted, and which hosts prevent that if others encrypt. A host
 * without a zone sends nothing. `encryptedOnly` is a host that is known to send nothing in the clear.
 */
export function describeTraffic(
  reader: Reader | undefined,
  encryptedOnly: string | undefined,
): { readonly encrypts: boolean; readonly unencrypted: readonly string[] } {
  const clear: string[] = []
  let hasEncrypting = encryptedOnly !== undefined
  for (const { id, name } of reader?.list('host') ?? []) {
    const zones = reader === undefined || id === encryptedOnly ? [] : zoneIdsOf(reader, id)
    if (zones.includes(encryptedZone)) hasEncrypting = true
    else if (zones.length > 0) clear.push(name)
  }
  const unencrypted = hasEncrypting ? clear.sort() : []
  return { encrypts: hasEncrypting && clear.length === 0, unencrypted }
}
