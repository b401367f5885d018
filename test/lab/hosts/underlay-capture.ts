/** A capture of everything that the hosts of `Hosts` exchange, except TCP, which only the store uses. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { waitFor } from '../../wait.ts'
import { namespace } from '../hosts.ts'

/** The arguments with which busybox's `ping` fills its payload with the marker. */
export const markerOptions = ['-p', '4d'] as const
const marker = 'M'.repeat(32)

/** A capture ends by itself if its test does not finish it. */
const limitS = 900

/** The numbers of captured packets. */
export interface Captured {
  readonly withMarker: number
  readonly vxlan: number
  readonly wireGuard: number
  readonly fragments: number
}

/** A running tcpdump. */
export class UnderlayCapture {
  readonly #child: ChildProcess
  readonly #parts: Buffer[] = []
  #messages = ''

  private constructor() {
    const words = `-Z root -i br0 --immediate-mode -U -B 16384 -w - not tcp`.split(' ')
    this.#child = namespace('hs-net').spawn('timeout', `${limitS}`, 'tcpdump', ...words)
    this.#child.stdout?.on('data', (part: Buffer) => this.#parts.push(part))
    this.#child.stderr?.on('data', (part) => {
      this.#messages += part
    })
  }

  /** Returns what the underlay carries during `work`. @throws Error if the capture has missed a packet */
  static async during(work: () => Promise<unknown>): Promise<Captured> {
    const capture = new UnderlayCapture()
    const closed = once(capture.#child, 'close')
    try {
      await waitFor('tcpdump to listen', () => capture.#messages, /listening on/)
      await work()
    } finally {
      capture.#child.kill()
      await closed
    }
    if (!/^0 packets dropped by kernel/m.test(capture.#messages)) throw new Error(capture.#messages)
    return count(framesOf(Buffer.concat(capture.#parts)))
  }
}

/** Splits a pcap file into frames. */
function framesOf(file: Buffer): readonly Buffer[] {
  const frames: Buffer[] = []
  for (let at = 24; at + 16 <= file.length; at += 16 + file.readUInt32LE(at + 8))
    frames.push(file.subarray(at + 16, at + 16 + file.readUInt32LE(at + 8)))
  return frames
}

function count(frames: readonly Buffer[]): Captured {
  const packets = frames.flatMap((frame) => {
    const type = frame.readUInt16BE(12)
    if (type !== 0x0800 && type !== 0x86dd) return []
    const [protocol, udp] = type === 0x0800 ? [frame[23], 34] : [frame[20], 54]
    const isFragment = type === 0x0800 ? (frame.readUInt16BE(20) & 0x3fff) !== 0 : protocol === 44
    const ports = protocol === 17 ? [frame.readUInt16BE(udp), frame.readUInt16BE(udp + 2)] : []
    return { isFragment, ports }
  })
  return {
    withMarker: frames.filter((frame) => frame.includes(marker)).length,
    vxlan: packets.filter(({ ports }) => ports[1] === 4789 || ports[1] === 7382).length,
    wireGuard: packets.filter(({ ports }) => ports.includes(51_872)).length,
    fragments: packets.filter(({ isFragment }) => isFragment).length,
  }
}
