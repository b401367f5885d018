#!/usr/bin/env node
/**
 * The agent of one host, as a program: `agent/run.ts` is what it does.
 *
 * Docker gives a managed plugin up for good that has no socket 12 s after its start, also when it starts
 * one again that was killed. So the socket is opened first, and all else is loaded then.
 */
import { pathToFileURL } from 'node:url'
import { openWaitingSocket } from './api/early-socket.ts'

/** Runs the agent until SIGTERM or SIGINT. */
export async function runAgent(): Promise<void> {
  // Modes of files are ours to say, whoever starts the agent.
  process.umask(0o022)
  const path = process.env.MIDONET_MANAGED_SOCKET
  const waiting = path ? await openWaitingSocket(path) : undefined
  const { runAgent: run } = await import('./agent/run.js')
  await run(waiting)
}

/** Removes what agents before made in the kernel. Refused while one runs. */
export async function clean(): Promise<void> {
  await (await import('./agent/run.js')).clean()
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? '').href)
  (process.argv.includes('--clean') ? clean() : runAgent()).catch((error) => {
    console.error(`midonet: ${error instanceof Error ? error.message : error}`)
    process.exit(1)
  })
