/**
 * The replies of a DHCPv6 server to a known client (RFC 8415, section 18.3). The leases are static, so the server
 * has no state, and identifies a client by its MAC address instead of its DUID.
 *
 * A message has a type (8), a transaction id (24) and options. An option has a code (16), a length (16) and a value.
 */
import { linkLocalOf } from './address6.ts'
import { attempt, buildFrame } from './build.ts'
import { encode, Reader, Writer } from './bytes.ts'
import type { DhcpOption } from './dhcp.ts'
import { ethernet } from './ethernet.ts'
import { etherTypeIpv6, protoUdp } from './extract.ts'
import { ipv6 } from './ipv6.ts'
import { udp } from './udp.ts'

/** The configuration of one client. */
export interface Dhcp6Lease {
  readonly addresses: readonly bigint[]
  readonly leaseSeconds: number
  /** The other settings, such as name servers. A client gets those that it requests. */
  readonly options: readonly DhcpOption[]
}

/** The UDP ports of DHCPv6. */
export const dhcp6Ports = { client: 546, server: 547 } as const

const types = {
  solicit: 1,
  advertise: 2,
  request: 3,
  confirm: 4,
  renew: 5,
  rebind: 6,
  reply: 7,
  release: 8,
  decline: 9,
  informationRequest: 11,
} as const
const codes = {
  clientId: 1,
  serverId: 2,
  addresses: 3,
  address: 5,
  requested: 6,
  preference: 7,
  status: 13,
  rapidCommit: 14,
  prefixes: 25,
} as const
const statuses = { success: 0, noAddresses: 2, notOnLink: 4, noPrefixes: 6 } as const
/** The messages that must name a server, and those that must not (section 16). */
const toOneServer: readonly number[] = [types.request, types.renew, types.release, types.decline]
const toAnyServer: readonly number[] = [types.solicit, types.confirm, types.rebind]
/** The bounds on what a reply repeats of the request. With them, it fits into the minimum MTU. */
const limits = { duidSize: 130, associations: 2, staleAddresses: 2, messageSize: 1232 } as const
const infinite = 0xffff_ffff

interface Message {
  readonly type: number
  readonly id: Uint8Array
  readonly options: readonly DhcpOption[]
}

/** Builds the reply to a client's message. Returns undefined if the message is malformed or for another server. */
export function buildDhcp6Reply(
  frame: Uint8Array,
  lease: Dhcp6Lease,
  serverMac: number,
): Uint8Array | undefined {
  return attempt(() => {
    const reader = new Reader(frame)
    const header = ethernet.decode(reader)
    if (header.etherType !== etherTypeIpv6) return undefined
    const packet = ipv6.decode(reader)
    if (packet.nextHeader !== protoUdp) return undefined
    const body = new Reader(udp(packet).decode(new Reader(packet.payload)).payload)
    const request = { type: body.u8(), id: body.bytes(3), options: readOptions(body) }
    const payload = replyTo(request, lease, duidOf(serverMac))
    if (payload === undefined) return undefined
    const addresses = { src: linkLocalOf(serverMac), dst: packet.src }
    const datagram = {
      srcPort: dhcp6Ports.server,
      dstPort: dhcp6Ports.client,
      hasChecksum: true,
      payload,
    }
    const reply = {
      ...packet,
      ...addresses,
      flowLabel: 0,
      hopLimit: 64,
      payload: encode(udp(addresses), datagram),
    }
    return buildFrame({ ...header, dst: header.src, src: serverMac }, ipv6, reply)
  })
}

function replyTo(request: Message, lease: Dhcp6Lease, duid: Uint8Array): Uint8Array | undefined {
  const { type, id, options } = request
  const find = (code: number) => options.find((option) => option.code === code)
  const client = find(codes.clientId)
  const server = find(codes.serverId)
  const isInformation = type === types.informationRequest
  const isAddressed =
    server === undefined
      ? isInformation || toAnyServer.includes(type)
      : (isInformation || toOneServer.includes(type)) &&
        String([...server.value]) === String([...duid])
  if (!isAddressed || (client === undefined && !isInformation)) return undefined
  if (client !== undefined && client.value.length > limits.duidSize) return undefined
  const body = bodyOf(request, lease)
  if (body === undefined) return undefined
  const rapidCommit = type === types.solicit ? find(codes.rapidCommit) : undefined
  const isOffer = type === types.solicit && rapidCommit === undefined
  const parts = [
    Uint8Array.of(isOffer ? types.advertise : types.reply, ...id),
    option(codes.serverId, duid),
    ...(client === undefined ? [] : [option(codes.clientId, client.value)]),
    ...(rapidCommit === undefined ? [] : [option(codes.rapidCommit)]),
    // With the highest preference, the client does not wait for other offers.
    ...(isOffer ? [option(codes.preference, Uint8Array.of(255))] : []),
  ]
  for (const part of body)
    if (parts.reduce((size, { length }) => size + length, part.length) <= limits.messageSize)
      parts.push(part)
  return join(parts)
}

/** Returns the options that answer a message, most important first. */
function bodyOf({ type, options }: Message, lease: Dhcp6Lease): readonly Uint8Array[] | undefined {
  const all = (code: number) =>
    options.filter((option) => option.code === code).slice(0, limits.associations)
  if (type === types.release || type === types.decline) return [status(statuses.success)]
  if (type === types.confirm) {
    const held = all(codes.addresses).flatMap(addressesIn)
    const isValid = held.every((address) => lease.addresses.includes(address))
    return held.length === 0 ? undefined : [status(isValid ? statuses.success : statuses.notOnLink)]
  }
  const requested = new Set<number>()
  for (const { value } of all(codes.requested))
    for (const reader = new Reader(value); reader.left > 1; ) requested.add(reader.u16())
  const settings = lease.options
    .filter(({ code }) => requested.has(code))
    .map(({ code, value }) => option(code, value))
  if (type === types.informationRequest) return settings
  return [
    ...all(codes.addresses).map((option, at) =>
      at === 0 ? assignment(option, lease) : association(option, 0, status(statuses.noAddresses)),
    ),
    ...all(codes.prefixes).map((option) => association(option, 0, status(statuses.noPrefixes))),
    ...settings,
  ]
}

/** Returns an IA_NA with the client's addresses. Its other addresses get a lifetime of 0, which removes them. */
function assignment(asked: DhcpOption, { addresses, leaseSeconds }: Dhcp6Lease): Uint8Array {
  const stale = addressesIn(asked).filter((address) => !addresses.includes(address))
  const addressOption = (address: bigint, seconds: number) =>
    option(
      codes.address,
      written(24, (writer) => {
        writer.u128(address)
        writer.u32(seconds)
        writer.u32(seconds)
      }),
    )
  return association(
    asked,
    leaseSeconds,
    ...addresses.map((address) => addressOption(address, leaseSeconds)),
    ...stale.slice(0, limits.staleAddresses).map((address) => addressOption(address, 0)),
  )
}

/** Returns an IA_NA or IA_PD with the id of `asked`, and the times for renewing and rebinding (section 21.4). */
function association(
  asked: DhcpOption,
  seconds: number,
  ...inner: readonly Uint8Array[]
): Uint8Array {
  const head = written(12, (writer) => {
    writer.u32(new Reader(asked.value).u32())
    for (const share of [0.5, 0.8])
      writer.u32(seconds === infinite ? infinite : Math.floor(seconds * share))
  })
  return option(asked.code, head, ...inner)
}

function addressesIn({ value }: DhcpOption): readonly bigint[] {
  const reader = new Reader(value)
  reader.bytes(12)
  return readOptions(reader).flatMap((option) =>
    option.code === codes.address ? new Reader(option.value).u128() : [],
  )
}

function readOptions(reader: Reader): readonly DhcpOption[] {
  const options: DhcpOption[] = []
  while (reader.left > 0) options.push({ code: reader.u16(), value: reader.bytes(reader.u16()) })
  return options
}

/** A DUID-LL for Ethernet (section 11.4). */
function duidOf(mac: number): Uint8Array {
  return written(10, (writer) => {
    writer.u32(0x0003_0001)
    writer.u48(mac)
  })
}

function status(code: number): Uint8Array {
  return option(codes.status, Uint8Array.of(0, code))
}

function option(code: number, ...parts: readonly Uint8Array[]): Uint8Array {
  const value = join(parts)
  return written(4 + value.length, (writer) => {
    writer.u16(code)
    writer.u16(value.length)
    writer.bytes(value)
  })
}

function join(parts: readonly Uint8Array[]): Uint8Array {
  return Uint8Array.from(parts.flatMap((part) => [...part]))
}

function written(size: number, write: (writer: Writer) => void): Uint8Array {
  const bytes = new Uint8Array(size)
  write(new Writer(bytes))
  return bytes
}
