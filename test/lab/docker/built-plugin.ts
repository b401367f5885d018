/** The managed plugin of this tree, which the download step builds once for each run. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { PackagingError } from '../../../packaging/error.ts'
import { built } from '../../../packaging/project.ts'

/** Holds the folder `plugin` and its archive. Tests only read it. */
export const testPluginFolder = join(built, 'test-plugin')

/** The folder for `docker plugin create`. @throws PackagingError */
export function builtPlugin(): string {
  const folder = join(testPluginFolder, 'plugin')
  if (existsSync(join(folder, 'config.json'))) return folder
  throw new PackagingError(
    'MISSING',
    'the plugin is not built; add plugin to the needs of the job, and run the job by npm test',
  )
}

/**
 * Removes CAP_SYS_RESOURCE from a plugin's configuration if this machine lacks it, as in a container:
 * the plugin could not start there. Only Linux before 5.11 needs the capability.
 */
export function fitPlugin(folder: string, file = 'config.json'): void {
  const config = join(folder, file)
  if (!mayRaiseLimits())
    writeFileSync(config, readFileSync(config, 'utf8').replace(', "CAP_SYS_RESOURCE"', ''))
}

/** Whether processes of this machine can have CAP_SYS_RESOURCE, number 24 of linux/capability.h. */
function mayRaiseLimits(): boolean {
  const bounding = /^CapBnd:\s*([0-9a-f]+)/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1]
  return ((BigInt(`0x${bounding ?? '0'}`) >> 24n) & 1n) === 1n
}
