/** The state of the encryption towards each other host, and the problems that follow from it. */
import type { PeerState } from '../../datapath/linux/wireguard.ts'
import type { Problem } from '../../problems/index.ts'
import { addressOf, subnetOf } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { HostKey } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { encryptedZone } from '../../topology/tunnel.ts'
import { valueAt } from '../../values/lookup.ts'
import { hasSession } from './device.ts'
import { isAdmitted } from './record.ts'
import type { PeerStatus } from './status.ts'

/** Returns the keys of the hosts that may exchange packets with a host that has the inner address `address`. */
export function peerKeys(reader: Reader, host: string, address: string): readonly HostKey[] {
  if (reader.get('removedHost', host) !== undefined) return []
  return reader
    .list('hostKey')
    .filter(({ id }) => id !== host && isAdmitted(reader, id))
    .filter((key) => key.address !== address && subnetOf(key.address) === subnetOf(address))
}

/** Describes the other hosts, sorted by name. `found` are the kernel's peers. */
export function describePeers(
  reader: Reader,
  { id: host, mode }: Pick<HostKey, 'id' | 'mode'>,
  found: readonly PeerState[],
  nowS = Date.now() / 1000,
): readonly PeerStatus[] {
  const byKey = new Map(found.map((peer) => [peer.publicKey, peer]))
  const members = groupBy(reader.list('zoneMember'), (member) => member.host)
  const zonesOf = (id: string) => (members.get(id) ?? []).map(({ zone }) => zone)
  const own = zonesOf(host).filter((zone) => mode !== 'on' || zone === encryptedZone)
  const others = reader.list('host').filter(({ id }) => id !== host && isAdmitted(reader, id))
  const peers = others.map(({ id, name }): PeerStatus => {
    const key = reader.get('hostKey', id)
    const peer = valueAt(byKey, key?.publicKey)
    // The zone with the lowest id carries the traffic.
    const [zone] = zonesOf(id)
      .filter((zone) => own.includes(zone))
      .sort()
    const isClear = zone !== undefined && zone !== encryptedZone
    const isUp = zone === encryptedZone && hasSession(peer, nowS)
    return {
      id,
      host: name,
      state: isClear ? 'clear' : key === undefined ? 'no-key' : isUp ? 'encrypted' : 'connecting',
      isAlive: reader.get('hostAlive', id) !== undefined,
      address: key && addressOf(key.address),
      endpoint: peer?.endpoint ?? key?.endpoint,
      handshakeAgeS: peer?.handshakeS ? Math.max(0, Math.floor(nowS - peer.handshakeS)) : undefined,
      hasSession: hasSession(peer, nowS),
      receivedBytes: peer?.receivedBytes ?? 0,
      sentBytes: peer?.sentBytes ?? 0,
    }
  })
  return peers.sort((a, b) => a.host.localeCompare(b.host))
}

/** Returns whether a running host has a key, but no session with this one. */
export function awaitsHandshake({ isAlive, endpoint, hasSession }: PeerStatus): boolean {
  return isAlive && endpoint !== undefined && !hasSession
}

/** Returns the problems of running hosts. `isOverdue` returns whether a handshake has had enough time. */
export function findPeerProblems(
  peers: readonly PeerStatus[],
  isOverdue: (id: string) => boolean,
): readonly Problem[] {
  return peers.flatMap((peer): Problem | [] => {
    const { id, host, state, endpoint = '' } = peer
    if (awaitsHandshake(peer) && isOverdue(id))
      return { code: 'encryption-no-handshake', host, endpoint }
    if (state === 'clear') return { code: 'encryption-peer-clear', host }
    return state === 'no-key' && peer.isAlive ? { code: 'encryption-peer-without-key', host } : []
  })
}

/** Returns the problems of a host that does not encrypt: it cannot reach the hosts that insist on encryption. */
export function findRequiring(reader: Reader, host: string): readonly Problem[] {
  const requiring = reader.list('hostKey').filter(({ id, mode }) => id !== host && mode === 'on')
  const hosts = requiring.map(({ id }) => reader.get('host', id)?.name ?? id).sort()
  return hosts.length === 0 ? [] : [{ code: 'encryption-required', hosts }]
}

/** Returns a problem for each zone that a host with `encrypt=on` is a member of, but does not use. */
export function findUnusedZones(reader: Reader, host: string): readonly Problem[] {
  return reader
    .list('zoneMember')
    .filter((member) => member.host === host && member.zone !== encryptedZone)
    .map(({ zone }) => ({
      code: 'encryption-zone-unused',
      zone: reader.get('tunnelZone', zone)?.name ?? zone,
    }))
}
