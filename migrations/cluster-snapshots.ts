/** The migration of the snapshots of version 0.1.0, which has one folder for all clusters and no sequence numbers. */
import { createHash, X509Certificate } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, renameSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'

const fileName = /^\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z\.json$/
const backupSchema = z.object({ authority: z.object({ certificate: z.string() }) })

/**
 * Moves each snapshot into the folder of its cluster, with the number 0. Each move is atomic, so the next call
 * continues after an interruption. A damaged file stays where it is.
 */
export function migrateSnapshots(root: string): void {
  if (statSync(root, { throwIfNoEntry: false }) === undefined) return
  for (const name of readdirSync(root)) {
    const cluster = fileName.test(name) && clusterOf(readFileSync(join(root, name), 'utf8'))
    if (!cluster) continue
    mkdirSync(join(root, cluster), { recursive: true, mode: 0o700 })
    renameSync(join(root, name), join(root, cluster, `000000-${name}`))
  }
}

/** Returns the id of a backup's cluster, or undefined if the text is not a backup. */
function clusterOf(text: string): string | undefined {
  try {
    const { raw } = new X509Certificate(backupSchema.parse(JSON.parse(text)).authority.certificate)
    return createHash('sha256').update(raw).digest('hex').slice(0, 12)
  } catch {
    return undefined
  }
}
