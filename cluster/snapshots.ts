/**
 * The automatic backups on the disk of a voter, in a folder for each cluster. A sequence number orders them, and the
 * monotonic clock spaces them, so that a step of the system's clock neither adds nor deletes one.
 */
import * as fs from 'node:fs'
import { dirname, join } from 'node:path'
import { writeSecretFile } from '../files/file.ts'
import { withHostPaths } from '../files/host-path.ts'
import { realClock } from '../runtime/clock.ts'
import type { Store } from '../topology/store/store.ts'
import { createBackup } from './backup.ts'
import { fingerprintOf } from './credentials.ts'
import type { MemberView } from './host.ts'

/** The interval of automatic snapshots, and the numbers that are kept. */
export const limits = {
  intervalMs: 3_600_000,
  recent: 24,
  daily: 7,
  formerClusters: 3,
  /** A smaller difference between the two clocks is not a step. */
  stepMs: 60_000,
} as const

/** A snapshot, with its time in ISO format. */
export interface Snapshot {
  readonly path: string
  readonly time: string
}

/** The two clocks, in milliseconds. */
export interface Clocks {
  wall(): number
  monotonic(): number
}

interface Entry extends Snapshot {
  /** Counts the snapshots of all clusters. */
  readonly sequence: number
  readonly cluster: string
}

const systemClocks: Clocks = { wall: () => Date.now(), monotonic: () => realClock.now() }
const fileName = /^(\d{6,})-(\d{4}-\d\d-\d\dT\d\d)(\d\d)(\d\d\.\d{3}Z)\.json$/
const folderName = /^[0-9a-f]{12}$/

/** The snapshots of one member. */
export class Snapshots {
  readonly #member: MemberView
  readonly #history: SnapshotHistory
  #id = { certificate: '', cluster: '' }

  constructor(member: MemberView) {
    this.#member = member
    this.#history = new SnapshotHistory(member.host.files.snapshots)
  }

  /** The newest snapshot of this cluster on this host. */
  get last(): Snapshot | undefined {
    const last = this.#history.last(this.#cluster)
    return last && { ...last, path: withHostPaths(last.path) }
  }

  /** Takes a snapshot, and returns its path. */
  async save(store: Store): Promise<string> {
    const { host, membership } = this.#member
    const text = await createBackup(host, membership, store)
    return withHostPaths(this.#history.add(this.#cluster, text))
  }

  /** Takes a snapshot on a voter whose last one has a certain age. */
  async saveIfDue(
    store: Store,
    ageMs: number = this.#member.host.timers.snapshot ?? limits.intervalMs,
  ): Promise<void> {
    const { host, membership } = this.#member
    if (!membership.roster.members.some((member) => member.host === host.hostId && member.isVoter))
      return
    if (this.#history.isDue(this.#cluster, ageMs)) await this.save(store)
  }

  get #cluster(): string {
    const certificate = fs.readFileSync(this.#member.host.files.ca, 'utf8')
    if (certificate !== this.#id.certificate)
      this.#id = { certificate, cluster: clusterIdOf(certificate) }
    return this.#id.cluster
  }
}

/** The files of all clusters to which this host has belonged. */
export class SnapshotHistory {
  readonly #root: string
  readonly #clocks: Clocks
  /** The newest snapshot, and its time on the monotonic clock. */
  #newest: { readonly path: string; readonly takenMs: number } | undefined

  constructor(root: string, clocks = systemClocks) {
    this.#root = root
    this.#clocks = clocks
  }

  /** Returns the snapshots of a cluster, the newest first. */
  list(cluster: string): readonly Snapshot[] {
    return this.#entries().filter((snapshot) => snapshot.cluster === cluster)
  }

  /** Returns the newest snapshot. Its time follows a step of the clock, so that its age stays true. */
  last(cluster: string): Snapshot | undefined {
    const [last] = this.list(cluster)
    if (last === undefined) return undefined
    const takenMs = this.#clocks.wall() - (this.#ageOf(last) ?? Number.NaN)
    const hasStepped = Math.abs(takenMs - Date.parse(last.time)) > limits.stepMs
    return { path: last.path, time: hasStepped ? new Date(takenMs).toISOString() : last.time }
  }

  isDue(cluster: string, intervalMs: number): boolean {
    const [last] = this.list(cluster)
    return ((last && this.#ageOf(last)) ?? intervalMs) >= intervalMs
  }

  /** Writes a snapshot, deletes the expired ones, and returns its path. */
  add(cluster: string, text: string): string {
    const sequence = String((this.#entries()[0]?.sequence ?? 0) + 1).padStart(6, '0')
    const time = new Date(this.#clocks.wall()).toISOString().replaceAll(':', '')
    const path = join(this.#root, cluster, `${sequence}-${time}.json`)
    fs.mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
    writeSecretFile(path, text)
    this.#newest = { path, takenMs: this.#clocks.monotonic() }
    const entries = this.#entries()
    const days = new Set<string>()
    for (const older of entries.filter((entry) => entry.cluster === cluster).slice(limits.recent)) {
      const day = older.time.slice(0, 10)
      if (!days.has(day) && days.size < limits.daily) days.add(day)
      else fs.rmSync(older.path)
    }
    const clusters = [...new Set(entries.map((entry) => entry.cluster))]
    for (const former of clusters.slice(1 + limits.formerClusters)) {
      for (const entry of entries) if (entry.cluster === former) fs.rmSync(entry.path)
      const folder = join(this.#root, former)
      if (namesIn(folder).length === 0) fs.rmdirSync(folder)
    }
    return path
  }

  /** Returns undefined for a snapshot of an earlier agent that is dated in the future. */
  #ageOf({ path, time }: Snapshot): number | undefined {
    const nowMs = this.#clocks.monotonic()
    if (this.#newest?.path !== path) {
      const ageMs = this.#clocks.wall() - Date.parse(time)
      if (!(ageMs >= 0)) return undefined
      this.#newest = { path, takenMs: nowMs - ageMs }
    }
    return nowMs - this.#newest.takenMs
  }

  /** Returns the snapshots of all clusters, the newest first. */
  #entries(): readonly Entry[] {
    return namesIn(this.#root)
      .filter((name) => folderName.test(name))
      .flatMap((cluster) =>
        namesIn(join(this.#root, cluster)).flatMap((name) => {
          const [, sequence, hour, minute, second] = fileName.exec(name) ?? []
          const path = join(this.#root, cluster, name)
          const time = `${hour}:${minute}:${second}`
          return sequence === undefined ? [] : { path, time, cluster, sequence: Number(sequence) }
        }),
      )
      .sort((a, b) => b.sequence - a.sequence || b.time.localeCompare(a.time))
  }
}

/** Returns the id that `midonet cluster status` shows for the certificate of an authority. */
export function clusterIdOf(certificate: string): string {
  return fingerprintOf(certificate).slice(0, 12)
}

function namesIn(folder: string): readonly string[] {
  return fs.existsSync(folder) ? fs.readdirSync(folder) : []
}
