/** The automatic backups on the disk of a voter. */
import { existsSync, mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { writeSecretFile } from '../text/file.ts'
import type { Store } from '../topology/store/store.ts'
import { createBackup } from './backup.ts'
import type { MemberView } from './host.ts'

/** The interval of automatic snapshots, and the numbers that are kept. */
export const limits = { intervalMs: 3_600_000, recent: 24, daily: 7 } as const

/** The snapshots of one member. */
export class Snapshots {
  readonly #member: MemberView

  constructor(member: MemberView) {
    this.#member = member
  }

  /** The newest snapshot of this cluster on this host. */
  get last(): { readonly path: string; readonly time: string } | undefined {
    return listSnapshots(this.#member.host.files.snapshots)[0]
  }

  /** Takes a snapshot, and returns its path. */
  async save(store: Store): Promise<string> {
    const { host, membership } = this.#member
    return saveSnapshot(host.files.snapshots, await createBackup(host, membership, store))
  }

  async saveIfDue(store: Store): Promise<void> {
    const { host, membership } = this.#member
    if (!membership.roster.members.some((one) => one.host === host.hostId && one.isVoter)) return
    const ageMs = Math.abs(Date.now() - Date.parse(this.last?.time ?? '1970-01-01'))
    if (ageMs >= (host.timers.snapshot ?? limits.intervalMs)) await this.save(store)
  }
}

const snapshotName = /^(\d{4}-\d\d-\d\dT\d\d)(\d\d)(\d\d\.\d{3}Z)\.json$/

/** Returns the snapshots of a folder, the newest first. */
export function listSnapshots(folder: string): readonly { path: string; time: string }[] {
  return (existsSync(folder) ? readdirSync(folder) : [])
    .filter((name) => snapshotName.test(name))
    .sort()
    .reverse()
    .map((name) => ({ path: join(folder, name), time: name.replace(snapshotName, '$1:$2:$3') }))
}

/** Writes a snapshot, deletes the expired ones, and returns its path. */
export function saveSnapshot(folder: string, text: string, now = new Date()): string {
  mkdirSync(folder, { recursive: true, mode: 0o700 })
  const path = join(folder, `${now.toISOString().replaceAll(':', '')}.json`)
  writeSecretFile(path, text)
  const days = new Set<string>()
  for (const older of listSnapshots(folder).slice(limits.recent)) {
    const day = older.time.slice(0, 10)
    if (!days.has(day) && days.size < limits.daily) days.add(day)
    else if (older.path !== path) rmSync(older.path)
  }
  return path
}
