/** The host's objects in the store: its `hostKey`, with an inner address that is free, and its zone memberships. */
import { createHash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import { defaultZone } from '../../core/host/underlay.ts'
import { formatIp, parseIp } from '../../packet/address.ts'
import { addressOf, lengthOf, subnetOf } from '../../topology/cidr.ts'
import type { HostKey, TunnelZone, ZoneMember } from '../../topology/model.ts'
import { zoneMemberId } from '../../topology/schema/host.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { encryptedZone, ownTunnelPort } from '../../topology/tunnel.ts'
import { EncryptionError } from './error.ts'

/** A part of the benchmarking range (RFC 2544), which no network routes. It has room for 4,094 hosts. */
export const defaultInnerSubnet = '198.19.128.0/20'

/** Returns whether a host may write its objects: it is registered, and no operator has removed it. */
export function isAdmitted(reader: Reader, host: string): boolean {
  return reader.get('host', host) !== undefined && reader.get('removedHost', host) === undefined
}

/** Returns a host's membership in the encrypted zone. */
export function encryptedMember(reader: Reader, host: string): ZoneMember | undefined {
  return reader.get('zoneMember', zoneMemberId(encryptedZone, host))
}

/** The inputs of `chooseAddress` that do not come from the store. */
export interface AddressWishes {
  /** The setting `encryptSubnet`. */
  readonly subnet: string | undefined
  /** The address that the interface has now, with its prefix length. */
  readonly current: string | undefined
}

/**
 * Returns a host's inner address with its prefix length. The host keeps its address while that is free. A new one
 * depends on the host's id, so that concurrent choices rarely collide. @throws EncryptionError
 */
export function chooseAddress(reader: Reader, host: string, wishes: AddressWishes): string {
  const others = reader.list('hostKey').filter(({ id }) => id !== host)
  const known = [wishes.current, reader.get('hostKey', host)?.address].flatMap(
    (inner) => inner ?? [],
  )
  const shared = others[0] && subnetOf(others[0].address)
  const subnet = wishes.subnet ?? shared ?? subnetOf(known[0] ?? defaultInnerSubnet)
  if (shared !== undefined && shared !== subnet)
    throw new EncryptionError(
      `the other hosts use the inner subnet ${shared}, not ${subnet}; unset MIDONET_ENCRYPT_SUBNET`,
    )
  const members = reader.list('zoneMember').filter(({ zone }) => zone === encryptedZone)
  const taken = new Set([
    ...others.map(({ address }) => addressOf(address)),
    ...members.flatMap((member) => (member.host === host ? [] : member.address)),
  ])
  const kept = known.find((inner) => subnetOf(inner) === subnet && !taken.has(addressOf(inner)))
  if (kept !== undefined) return kept
  const size = 2 ** (32 - lengthOf(subnet)) - 2
  const start = createHash('sha256').update(host).digest().readUInt32BE(0)
  for (let step = 0; step < size; step++) {
    const address = formatIp((parseIp(addressOf(subnet)) ?? 0) + 1 + ((start + step) % size))
    if (!taken.has(address)) return `${address}/${lengthOf(subnet)}`
  }
  throw new EncryptionError(
    `the inner subnet ${subnet} has no free address; remove unused hosts with midonet host remove`,
  )
}

/** A migration loses no packet only if both zones use one tunnel interface, so it keeps the port. */
function newZone(reader: Reader): TunnelZone {
  const clear = reader.get('tunnelZone', defaultZone)
  const udpPort = clear?.encapsulation === 'vxlan' ? clear.udpPort : ownTunnelPort
  return { id: encryptedZone, encapsulation: 'vxlan', ...(udpPort !== undefined && { udpPort }) }
}

/** The objects that a host should have. */
export interface Wanted {
  readonly key: HostKey | undefined
  readonly isMember: boolean
  /** False if the host must not be in the default zone, whose tunnels are not encrypted. */
  readonly allowsClear: boolean
}

/** Returns the writes that make the store agree with `wanted`. None are needed most of the time. */
export function writesFor(
  reader: Reader,
  host: string,
  { key, isMember, allowsClear }: Wanted,
): readonly ((draft: Draft) => void)[] {
  if (!isAdmitted(reader, host)) return []
  const writes: ((draft: Draft) => void)[] = []
  const id = zoneMemberId(encryptedZone, host)
  const clear = zoneMemberId(defaultZone, host)
  const address = isMember && key !== undefined ? addressOf(key.address) : undefined
  if (!isDeepStrictEqual(reader.get('hostKey', host), key))
    writes.push((draft) => (key ? draft.put('hostKey', key) : draft.delete('hostKey', host)))
  if (address !== undefined && reader.get('tunnelZone', encryptedZone) === undefined)
    writes.push((draft) => draft.put('tunnelZone', newZone(draft)))
  if (encryptedMember(reader, host)?.address !== address)
    writes.push((draft) =>
      address === undefined
        ? draft.delete('zoneMember', id)
        : draft.put('zoneMember', { id, zone: encryptedZone, host, address }),
    )
  if (!allowsClear && reader.get('zoneMember', clear) !== undefined)
    writes.push((draft) => draft.delete('zoneMember', clear))
  return writes
}
