/** The shares of the agent's descriptors and memory that published ports may use. */
import { readFileSync } from 'node:fs'
import { getHeapStatistics } from 'node:v8'

const limits = {
  /** The fractions of the descriptor limit. The rest of the agent keeps the last quarter. */
  reservationShare: 1 / 4,
  proxyShare: 1 / 2,
  /** The fraction of the memory for connections. The data that waits for slow receivers may use as much again. */
  memoryShare: 1 / 8,
  heapShare: 1 / 2,
  /** Each connection to a container's port needs a local port, which no program of the host can bind meanwhile. */
  localPortShare: 3 / 4,
  /** The cost of two idle sockets, in Node and in the kernel. */
  connectionBytes: 16 * 1_024,
  /** Node reads 64 KiB at a time, and once more after a pause. */
  stalledBytes: 128 * 1_024,
} as const

/** The resources of the agent's process. */
export interface Resources {
  readonly descriptors: number
  readonly memoryBytes: number
  readonly heapBytes: number
  /** The size of the host's range of ephemeral ports. */
  readonly localPorts: number
}

/** The bounds of the port reservations and of the proxy. */
export interface PortCapacity {
  readonly reservations: number
  readonly connections: number
  readonly connectionsPerPort: number
  /** The directions of connections whose receiver has filled the kernel's buffer. */
  readonly stalled: number
}

/** Divides the resources. */
export function portCapacityOf({
  descriptors,
  memoryBytes,
  heapBytes,
  localPorts,
}: Resources): PortCapacity {
  const bytes = memoryBytes * limits.memoryShare
  const byMemory = Math.min(bytes, heapBytes * limits.heapShare) / limits.connectionBytes
  return {
    reservations: Math.floor(descriptors * limits.reservationShare),
    connections: Math.floor(Math.min((descriptors * limits.proxyShare) / 2, byMemory)),
    connectionsPerPort: Math.ceil(localPorts * limits.localPortShare),
    stalled: Math.floor(bytes / limits.stalledBytes),
  }
}

/** Reads the limits of this process. Node has raised the soft limit on descriptors, which is always finite on Linux. */
export function readResources(memoryBytes: number): Resources {
  const [, descriptors] =
    /^Max open files\s+(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8')) ?? []
  const [first, last] = readFileSync('/proc/sys/net/ipv4/ip_local_port_range', 'utf8').split(/\s+/)
  return {
    descriptors: Number(descriptors),
    memoryBytes,
    heapBytes: getHeapStatistics().heap_size_limit,
    localPorts: Number(last) - Number(first) + 1,
  }
}
