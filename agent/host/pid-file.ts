/** The number of the agent's process, for scripts and for `agent --clean`. */

import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { errorMessage } from '../../text/error.ts'

const fileOf = (runDir: string): string => join(runDir, 'agent.pid')

/** Writes it, and says so when it cannot: the agent works without. */
export function writePidFile(runDir: string): void {
  try {
    writeFileSync(fileOf(runDir), `${process.pid}\n`, { mode: 0o644 })
  } catch (error) {
    removePidFile(runDir)
    const reason = errorMessage(error)
    console.error(
      `midonet: ${fileOf(runDir)} is not written (${reason}); the agent runs without it`,
    )
  }
}

export function removePidFile(runDir: string): void {
  rmSync(fileOf(runDir), { force: true })
}

/** The process of an agent that runs; undefined when there is none. */
export function runningAgent(runDir: string): number | undefined {
  try {
    const pid = Number(readFileSync(fileOf(runDir), 'utf8'))
    const command = readFileSync(`/proc/${pid}/cmdline`, 'utf8')
    // The first process of a container, such as a managed plugin, is another one out here.
    return pid !== 1 && /(main|cli)\.js|midonet/.test(command) ? pid : undefined
  } catch {
    return undefined
  }
}
