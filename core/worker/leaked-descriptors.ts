/** Release of the exclusive descriptors of a terminated worker thread, such as one that ran out of memory. */
import { closeSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { isUpcallSocket } from '../../datapath/ovs/channel.ts'

/**
 * Closes this process's descriptors of the eBPF datapath's TAP devices and of Open vSwitch's upcall sockets. A
 * terminated thread runs no `finally` block, and the next worker could never open them. Call this only while no
 * worker is running.
 */
export function closeLeakedDescriptors(): void {
  const sockets = upcallSockets()
  for (const fd of readdirSync('/proc/self/fdinfo'))
    try {
      const isTap = /^iff:\tmidonet-(up|in)$/m.test(readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8'))
      if (isTap || sockets.has(readlinkSync(`/proc/self/fd/${fd}`))) closeSync(Number(fd))
    } catch {
      // The descriptor was closed after it was listed.
    }
}

/** Returns the upcall sockets of the network namespace, named as in /proc/self/fd. */
function upcallSockets(): ReadonlySet<string> {
  const rows = readFileSync('/proc/self/net/netlink', 'utf8').trim().split('\n')
  return new Set(
    rows
      .map((row) => row.trim().split(/\s+/))
      .filter(([, protocol, portId]) => isUpcallSocket(Number(protocol), Number(portId)))
      .map((columns) => `socket:[${columns.at(-1)}]`),
  )
}
