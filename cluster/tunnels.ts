/** The tunnels between hosts and their encryption, as the hosts have published them. */
import { wireGuardPort } from '../datapath/linux/wireguard.ts'
import type { TunnelZone } from '../topology/model.ts'
import { referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { encryptedZone } from '../topology/tunnel.ts'

const defaultPorts = { vxlan: 4789, geneve: 6081 } as const

/** Returns the ids of the zones that a host uses, in order of preference. */
function zonesOf(reader: Reader, host: string): readonly string[] {
  const isEncryptedOnly = reader.get('hostKey', host)?.mode === 'on'
  return referrers(reader, 'zoneMember', 'host', host)
    .map(({ zone }) => zone)
    .filter((zone) => !isEncryptedOnly || zone === encryptedZone)
    .sort()
}

/** Returns the zone that carries the traffic between two hosts, if they share one. */
export function zoneBetween(reader: Reader, host: string, other: string): TunnelZone | undefined {
  const theirs = zonesOf(reader, other)
  const id = zonesOf(reader, host).find((zone) => theirs.includes(zone))
  return id === undefined ? undefined : reader.get('tunnelZone', id)
}

/** Returns what the firewalls between two hosts must allow for a zone. */
export function transportOf({ id, encapsulation, udpPort }: TunnelZone): string {
  if (id === encryptedZone) return `UDP ${wireGuardPort}`
  if (encapsulation === 'gre') return 'IP protocol 47 (GRE)'
  return `UDP ${udpPort ?? defaultPorts[encapsulation]}`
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
    const zones = reader === undefined || id === encryptedOnly ? [] : zonesOf(reader, id)
    if (zones.includes(encryptedZone)) hasEncrypting = true
    else if (zones.length > 0) clear.push(name)
  }
  const unencrypted = hasEncrypting ? clear.sort() : []
  return { encrypts: hasEncrypting && clear.length === 0, unencrypted }
}
