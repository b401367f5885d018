/**
 * The location of the sysctl files. In a managed plugin /proc/sys is read-only, so plugin.json mounts its
 * network part elsewhere. Both locations show the settings of this process's network namespace.
 */
import { existsSync } from 'node:fs'

const folder = existsSync('/host/proc/sys/net') ? '/host/proc/sys' : '/proc/sys'

/** Returns the file of a setting such as `net/ipv4/ip_forward`. */
export function settingFile(path: string): string {
  return `${folder}/${path}`
}
