/** Release of the TAP devices of a worker thread that was terminated, for example because it ran out of memory. */
import { closeSync, readdirSync, readFileSync } from 'node:fs'

/**
 * Closes this process's descriptors of the eBPF datapath's TAP devices. A terminated thread runs no `finally`
 * block, and the next worker could never open them. Call this only while no worker is running.
 */
export function closeLeakedTaps(): void {
  for (const fd of readdirSync('/proc/self/fdinfo'))
    try {
      const info = readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8')
      if (/^iff:\tmidonet-(up|in)$/m.test(info)) closeSync(Number(fd))
    } catch {
      // The descriptor was closed after it was listed.
    }
}
