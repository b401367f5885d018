#!/usr/bin/env node
/**
 * The agent's entry point. agent/start/ contains the agent itself.
 *
 * Docker permanently disables a managed plugin that has no socket 12 s after it starts or restarts. This file
 * therefore opens the socket before it loads the rest of the agent.
 */
import { pathToFileURL } from 'node:url'
import { setFlagsFromString } from 'node:v8'
import { openEarlySocket } from './api/early-socket.ts'
import { errorMessage } from './text/error.ts'

/** Runs the agent until SIGTERM or SIGINT. */
export async function runAgent(): Promise<void> {
  // The agent's file modes must not depend on the umask of the caller.
  process.umask(0o022)
  // Loading the modules would grow V8's young generation to 32 MB, which an idle agent may never give back.
  setFlagsFromString('--semi-space-growth-factor=1')
  const path = process.env.MIDONET_MANAGED_SOCKET
  const earlySocket = path ? await openEarlySocket(path) : undefined
  const { runAgent: run } = await import('./agent/start/run.js')
  setFlagsFromString('--semi-space-growth-factor=2')
  await run(earlySocket)
}

/** Removes the kernel state that earlier agents created. It fails while an agent is running. */
export async function clean(): Promise<void> {
  await (await import('./agent/start/clean.js')).clean()
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? '').href)
  (process.argv.includes('--clean') ? clean() : runAgent()).catch((error) => {
    console.error(`midonet: ${errorMessage(error)}`)
    process.exit(1)
  })
