/** The agent's PID file, which scripts and `agent --clean` read. */

import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { errorMessage, hasCode } from '../../values/error.ts'

const fileOf = (runDir: string): string => join(runDir, 'agent.pid')

/** Writes the PID file. A failure is logged and does not stop the agent. */
export function writePidFile(runDir: string): void {
  try {
    writeFileSync(fileOf(runDir), `${process.pid}\n`, { mode: 0o644 })
  } catch (error) {
    try {
      removePidFile(runDir)
    } catch {
      // The removal fails for the same reason as the write, which is logged.
    }
    const reason = errorMessage(error)
    console.error(
      `midonet: cannot write ${fileOf(runDir)} (${reason}); continuing without a PID file`,
    )
  }
}

function removePidFile(runDir: string): void {
  rmSync(fileOf(runDir), { force: true })
}

/** Removes the PID file unless it is another agent's. A failure is logged. */
export function removeOwnPidFile(runDir: string): void {
  try {
    if (Number(readFileSync(fileOf(runDir), 'utf8')) === process.pid) removePidFile(runDir)
  } catch (error) {
    if (!hasCode(error, 'ENOENT'))
      console.error(`midonet: cannot remove ${fileOf(runDir)} (${errorMessage(error)})`)
  }
}

/** Returns the PID of the running agent, or undefined if there is none. */
export function runningAgent(runDir: string): number | undefined {
  try {
    const pid = Number(readFileSync(fileOf(runDir), 'utf8'))
    const command = readFileSync(`/proc/${pid}/cmdline`, 'utf8')
    // An agent in a container, such as a managed plugin, records PID 1, which is another process on the host.
    return pid !== 1 && /(main|cli)\.js|midonet/.test(command) ? pid : undefined
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ESRCH')) return undefined
    throw error
  }
}
