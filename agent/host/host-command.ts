/** A managed plugin installs nothing on its host, so its agent leaves the command `midonet` in the state directory. */
import { chmodSync, copyFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import createDebug from 'debug'

const log = createDebug('midonet:main')

/** The agent runs without it, too: the disk may be full. */
export function offerHostCommand(stateDir: string): void {
  const [file, fresh] = [join(stateDir, 'midonet'), join(stateDir, 'midonet.new')]
  try {
    copyFileSync(new URL('../../../host-command', import.meta.url), fresh)
    chmodSync(fresh, 0o755)
    renameSync(fresh, file)
  } catch (error) {
    log('the host gets no command: %s', error)
  }
}
