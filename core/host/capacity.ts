/** The default sizes of the kernel's tables, which follow the memory of the host as those of netfilter do. */
import { totalmem } from 'node:os'

/** The sizes for a host. */
export interface Capacity {
  readonly flowLimit: number
  readonly connectionLimit: number
  readonly portConnectionLimit: number
  /** The shared blocks of broadcast outputs. */
  readonly floodNodes: number
}

/** Returns the memory of the host, or the limit of the agent's cgroup, to which the kernel charges the maps. */
export function usableMemory(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY)
}

/** Returns the sizes for an amount of memory. They double with it, from 512 MiB to 8 GiB. */
export function capacityOf(bytes = usableMemory()): Capacity {
  // The kernel keeps a part of the memory for itself, so the amount is rounded.
  const gibibytes = Math.min(8, Math.max(0.5, 2 ** Math.round(Math.log2(bytes / 2 ** 30))))
  return {
    flowLimit: Math.min(65_000, 32_500 * gibibytes),
    connectionLimit: 32_768 * gibibytes,
    portConnectionLimit: 8_192 * gibibytes,
    floodNodes: 4_096 * gibibytes,
  }
}
