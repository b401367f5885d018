/** The segments between the hostile container of a site and an external server on port 443. */
import { checksum } from '../../packet/checksum.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import * as build from './frames.ts'
import { outside, type Site } from './site.ts'
import { gateway, hostile } from './suite.ts'

/** The addresses of the server. */
export const serverAt = { ip: '203.0.113.5', ip6: '2001:db8:2::5' } as const
const uplinkMac = '02:00:00:00:00:02'

/** A TCP segment. */
export interface Sent extends build.IpOptions {
  readonly flags: number
  readonly sequence: number
  readonly acknowledgment?: number
  readonly data?: build.Bytes
  readonly urgent?: number
  readonly tcpOptions?: build.Bytes
}

/** A segment as it has arrived. A later fragment has only `data`. */
export interface Arrived
  extends Required<Pick<Sent, 'flags' | 'sequence' | 'acknowledgment' | 'data' | 'urgent'>> {
  readonly ttl: number
  readonly isFragment: boolean
}

/** One pair of ports. */
export class TlsLink {
  readonly #site: Site
  readonly #family: 'ip' | 'ip6'
  readonly #port: number
  /** The segments that have reached each end. */
  readonly atServer: Arrived[] = []
  readonly atClient: Arrived[] = []
  /** Whether the agent gets the upcalls. */
  hasAgent = true

  constructor(site: Site, family: 'ip' | 'ip6' = 'ip', port = 40_000) {
    this.#site = site
    this.#family = family
    this.#port = port
  }

  /** Returns the frame of a segment of the client. */
  frameOf(sent: Sent): Uint8Array {
    const client = [hostile[this.#family], this.#port] as const
    const packet = packetOf(client, [serverAt[this.#family], 443], sent)
    return build.ethernet(hostile.mac, gateway.mac, packet)
  }

  /** Sends a segment of the client, and returns whether it has reached the server. */
  fromClient(sent: Sent): boolean {
    const before = this.atServer.length
    this.#inject(hostile, this.frameOf(sent))
    return this.atServer.slice(before).some(({ flags }) => flags === sent.flags)
  }

  /** Sends a segment of the server, and returns whether it has reached the client. */
  fromServer(sent: Sent): boolean {
    const packet = packetOf(
      [serverAt[this.#family], 443],
      [hostile[this.#family], this.#port],
      sent,
    )
    const before = this.atClient.length
    this.#inject(outside, build.ethernet(outside.mac, uplinkMac, packet))
    return this.atClient.length > before
  }

  /** Performs the TCP handshake. The first byte has the number 101 from the client, and 901 from the server. */
  connect(): boolean {
    return (
      this.fromClient({ flags: tcpSyn, sequence: 100 }) &&
      this.fromServer({ flags: tcpSyn | tcpAck, sequence: 900, acknowledgment: 101 }) &&
      this.write(0, [])
    )
  }

  /** Sends bytes of the client at a position of its stream. */
  write(at: number, data: build.Bytes): boolean {
    return this.fromClient({ flags: tcpAck, sequence: 101 + at, acknowledgment: 901, data })
  }

  /** Has the server acknowledge the first bytes. */
  acknowledge(size: number): boolean {
    return this.fromServer({ flags: tcpAck, sequence: 901, acknowledgment: 101 + size })
  }

  /** Opens a connection with a hello, and returns whether all of its packets have arrived. */
  open(hello: build.Bytes): boolean {
    return this.connect() && this.write(0, hello) && this.acknowledge(hello.length)
  }

  #inject(from: typeof hostile, frame: Uint8Array): void {
    const site = this.#site
    for (const delivery of this.hasAgent
      ? site.inject(from, frame)
      : site.injectWithoutAgent(from, frame)) {
      const arrived = read(Buffer.from(delivery.frame))
      if (arrived) (delivery.name === hostile.id ? this.atClient : this.atServer).push(arrived)
    }
  }
}

type End = readonly [address: string, port: number]

function packetOf([src, srcPort]: End, [dst, dstPort]: End, sent: Sent): build.Payload {
  const { flags, sequence, acknowledgment = 0, data = [], urgent = 0, tcpOptions = [] } = sent
  const head = [
    ...[...build.u16(srcPort), ...build.u16(dstPort)],
    ...[...build.u32(sequence), ...build.u32(acknowledgment)],
    ...[(5 + tcpOptions.length / 4) << 4, flags, 255, 255],
  ]
  const tail = [...build.u16(urgent), ...tcpOptions, ...data]
  const length = build.u16(head.length + 2 + tail.length)
  const pseudo = [...build.addressBytes(src), ...build.addressBytes(dst), 0, 6, ...length]
  const sum = checksum(Uint8Array.from([...pseudo, ...head, 0, 0, ...tail]))
  return build.ip(src, dst, 6, [...head, ...build.u16(sum), ...tail], sent)
}

/** Reads a frame as a receiver with segmentation offload would, which also takes the bytes after the IP length. */
function read(frame: Buffer): Arrived | undefined {
  const isIpv6 = frame.readUInt16BE(12) === 0x86dd
  const protocol = frame[isIpv6 ? 20 : 23]
  const isFragment = isIpv6 ? protocol === 44 : (frame.readUInt16BE(20) & 0x3fff) !== 0
  if ((!isIpv6 && frame.readUInt16BE(12) !== 0x0800) || (protocol !== 6 && !isFragment))
    return undefined
  const at = isIpv6 ? (isFragment ? 62 : 54) : 34
  const whole = Buffer.concat([frame, Buffer.alloc(20)])
  const end = frame.length > 60 || isIpv6 ? frame.length : 14 + frame.readUInt16BE(16)
  return {
    ttl: whole.readUInt8(isIpv6 ? 21 : 22),
    isFragment,
    sequence: whole.readUInt32BE(at + 4),
    acknowledgment: whole.readUInt32BE(at + 8),
    flags: whole.readUInt8(at + 13),
    urgent: whole.readUInt16BE(at + 18),
    data: [...frame.subarray(at + (whole.readUInt8(at + 12) >> 4) * 4, end)],
  }
}
