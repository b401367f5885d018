/** Writing of files that contain secrets. */
import { randomUUID } from 'node:crypto'
import { realpathSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'

/** Creates or replaces a file that only its owner can read. A failure leaves an existing file unchanged. */
export function writeSecretFile(path: string, text: string): void {
  const existing = statSync(path, { throwIfNoEntry: false })
  // A pipe, a device or a name such as /dev/stdout must not be replaced.
  if (existing !== undefined && (!existing.isFile() || /^\/(dev\/(std|fd\/)|proc\/)/.test(path))) {
    writeFileSync(path, text)
    return
  }
  const target = existing === undefined ? path : realpathSync(path)
  const draft = `${target}.${randomUUID().slice(0, 8)}.tmp`
  try {
    writeFileSync(draft, text, { mode: 0o600, flag: 'wx', flush: true })
    renameSync(draft, target)
  } finally {
    rmSync(draft, { force: true })
  }
}
