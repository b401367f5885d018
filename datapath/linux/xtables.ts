/**
 * Reads the rules of a legacy iptables table, which has no notifications, to detect changes without running a command.
 * The layouts are those of linux/netfilter_ipv4/ip_tables.h and linux/netfilter_ipv6/ip6_tables.h.
 */
import { createHash } from 'node:crypto'
import { families } from './kernel-route.ts'
import { close, getSocketOption, socket } from './syscall.ts'

const sockDgramCloexec = 2 | 0x80000
/** IPT_SO_GET_INFO and IPT_SO_GET_ENTRIES. IPv6 uses the same numbers. */
const getInfo = 64
const getEntries = 65
/** struct ipt_getinfo and struct ipt_get_entries. Both start with the name of the table. */
const info = { size: 84, entriesSize: 80 } as const
const entries = { headerSize: 40, size: 32 } as const
/** The socket level, and the offsets in struct ipt_entry and struct ip6t_entry. */
const layouts = {
  4: { level: 0, next: 90, counters: 96 },
  6: { level: 41, next: 142, counters: 152 },
} as const
const countersSize = 16

/**
 * Returns a digest of a table without its counters, or undefined if the table cannot be read or has just changed.
 * The table must exist, because reading a missing table would create it.
 */
export function digestTable(family: keyof typeof families, name: string): string | undefined {
  const { level, next, counters } = layouts[family]
  const fd = socket(families[family], sockDgramCloexec, 0)
  if (fd < 0) return undefined
  try {
    const header = Buffer.alloc(info.size)
    header.write(name)
    if (getSocketOption(fd, level, getInfo, header) < 0) return undefined
    const size = header.readUInt32LE(info.entriesSize)
    const table = Buffer.alloc(entries.headerSize + size)
    table.write(name)
    table.writeUInt32LE(size, entries.size)
    if (getSocketOption(fd, level, getEntries, table) < 0) return undefined
    for (let at = entries.headerSize; at + counters + countersSize <= table.length; ) {
      table.fill(0, at + counters, at + counters + countersSize)
      at += Math.max(table.readUInt16LE(at + next), counters + countersSize)
    }
    return createHash('sha256').update(table).digest('base64')
  } finally {
    close(fd)
  }
}
