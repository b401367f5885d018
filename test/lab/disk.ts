/** A small file system that a test can fill or make read-only. A test machine sees it if it starts later. */
import { spawnSync } from 'node:child_process'
import { appendFileSync, mkdtempSync, rmSync, statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** A file system of 6 MB. */
export class Disk {
  readonly dir = mkdtempSync(join(tmpdir(), 'midonet-disk-'))

  constructor() {
    this.#mount('-t', 'tmpfs', '-o', 'size=6m', 'tmpfs', this.dir)
  }

  get freeBlocks(): number {
    return statfsSync(this.dir).bavail
  }

  /** Fills the disk except for `left` bytes, in whole pages. */
  fill(left: number): void {
    const { bavail, bsize } = statfsSync(this.dir)
    appendFileSync(join(this.dir, 'ballast'), Buffer.alloc(Math.max(0, bavail * bsize - left)))
  }

  /** No file may be open for writing. */
  readOnly(): void {
    this.#mount('-o', 'remount,ro', this.dir)
  }

  /** Undoes `fill` and `readOnly`. */
  free(): void {
    this.#mount('-o', 'remount,rw', this.dir)
    rmSync(join(this.dir, 'ballast'), { force: true })
  }

  close(): void {
    spawnSync('umount', ['-l', this.dir])
    rmSync(this.dir, { recursive: true, force: true })
  }

  #mount(...words: readonly string[]): void {
    const { status, stderr } = spawnSync('mount', words, { encoding: 'utf8' })
    if (status !== 0) throw new RangeError(stderr)
  }
}
