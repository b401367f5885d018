/** The guards of version 0.1.0, each of which is one entry with lists of ranges. */
import type { Guard } from '../../../packet/guard.ts'
import { entry } from '../layout.ts'

/** The flag of such a flow in `flows`. */
export const earlierGuardedFlow = 0x4000_0000

/** A range is its first and its last value: 16 bits each for a port, 32 for IPv4, and the top 64 for IPv6. */
const field = {
  isSource: 0,
  isIpv6: 1,
  minTtl: 2,
  portCount: 3,
  addressCount: 4,
  ports: 8,
  addresses: 32,
} as const

/** Reads the guard in an entry. */
export function readEarlierGuard(view: DataView, index: number): Guard {
  const start = index * entry.size
  const byte = (at: number) => view.getUint8(start + at)
  const isIpv6 = byte(field.isIpv6) !== 0
  const ranges = (length: number, read: (at: number) => bigint) =>
    Array.from({ length }, (_, at) => ({ first: read(2 * at), last: read(2 * at + 1) }))
  return {
    side: byte(field.isSource) === 0 ? 'dst' : 'src',
    isIpv6,
    addresses: ranges(byte(field.addressCount), (at) =>
      isIpv6
        ? ((view.getBigUint64(start + field.addresses + 8 * at, true) + BigInt(at % 2)) << 64n) -
          BigInt(at % 2)
        : BigInt(view.getUint32(start + field.addresses + 4 * at, true)),
    ),
    ports: ranges(byte(field.portCount), (at) =>
      BigInt(view.getUint16(start + field.ports + 2 * at, true)),
    ),
    sourcePorts: [],
    minTtl: byte(field.minTtl),
  }
}
