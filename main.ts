#!/usr/bin/env node
/**
 * The agent's entry point. agent/ contains the agent itself.
 *
 * Docker permanently disables a managed plugin that has no socket 12 s after it starts or restarts. This file
 * therefore opens the socket before it loads the rest of the agent. It also starts to queue DNS queries by then.
 */

import { setFlagsFromString } from 'node:v8'
import { openEarlySocket } from './api/early-socket.ts'
import { errorMessage } from './values/error.ts'

/** Runs the agent until SIGTERM or SIGINT. */
async function runAgent(): Promise<void> {
  // The agent's file modes must not depend on the umask of the caller.
  process.umask(0o022)
  tuneV8()
  const path = process.env.MIDONET_MANAGED_SOCKET
  const earlySocket = path ? await openEarlySocket(path) : undefined
  const { tuneAllocator } = await import('./datapath/linux/allocator.js')
  tuneAllocator()
  await queueLookups()
  const { runAgent: run } = await import('./agent/run.js')
  await run(earlySocket)
}

/** The defaults of V8 suit a larger host, and a program that is busy most of the time. */
function tuneV8(): void {
  const flags = [
    // V8 would grow the young generation to 32 MB, and the old one to four times its content.
    '--semi-space-growth-factor=1',
    '--heap-growing-percent=30',
    // Waking other threads costs more than the collection of so small a generation.
    '--no-parallel-scavenge',
  ]
  // Node.js 24 has a third compiler. The simplest then only costs 6 MB, and the best pays only for the hottest code.
  if (Number.parseInt(process.versions.node, 10) >= 24)
    flags.push('--no-sparkplug', '--invocation-count-for-turbofan=30000')
  for (const flag of flags) setFlagsFromString(flag)
}

/** After a failure, the DNS proxy creates a new link. */
async function queueLookups(): Promise<void> {
  const { resumeLink } = await import('./datapath/linux/parked-link.js')
  const { dnsProxyLink } = await import('./names/interface-name.js')
  try {
    resumeLink(dnsProxyLink)
  } catch (error) {
    console.error(`midonet: cannot queue DNS queries during the start: ${errorMessage(error)}`)
  }
}

/** Removes the kernel state that previous agents created. It fails while an agent is running. */
async function clean(): Promise<void> {
  await (await import('./agent/clean.js')).clean()
}

const running = process.argv.includes('--clean') ? clean() : runAgent()
running.catch((error) => {
  console.error(`midonet: ${errorMessage(error)}`)
  process.exit(1)
})
