/** Control over the descriptors that another program inherits. */
import { readdirSync } from 'node:fs'
import { check, execute, fileControl } from './syscall.ts'

const setFlags = 2
const closeOnExecFlag = 1

/** Keeps all descriptors except the standard ones from other programs. LevelDB opens its files without that flag. */
export function closeOnExec(): void {
  for (const fd of readdirSync('/proc/self/fd').map(Number))
    if (fd > 2) fileControl(fd, setFlags, closeOnExecFlag)
}

/** Replaces this process with a program. @throws SystemCallError */
export function replaceProcess(path: string, words: readonly string[]): void {
  closeOnExec()
  // Node sets the flag on the standard descriptors.
  for (const fd of [0, 1, 2]) fileControl(fd, setFlags, 0)
  check('execv', execute(path, [path, ...words]))
}
