/** Installation of the `midonet` command in the state directory, because a managed plugin cannot install it. */

import { chmodSync, copyFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { installedPath } from '../../files/installation.ts'
import { errorMessage } from '../../values/error.ts'

/** Copies the command. A failure, such as a full disk, does not stop the agent. */
export function installHostCommand(stateDir: string): void {
  const file = join(stateDir, 'midonet')
  const fresh = join(stateDir, 'midonet.new')
  try {
    copyFileSync(installedPath('host-command'), fresh)
    chmodSync(fresh, 0o755)
    renameSync(fresh, file)
  } catch (error) {
    console.error(`midonet: cannot install the command ${file}: ${errorMessage(error)}`)
  }
}
