/**
 * The managed cluster of a release, from cluster-recorder.ts. h1, h2 and h3 are voters, h4 has no vote, and h5 was
 * removed. A bridge is named `saved-backup` in the backup, `saved-snapshot` in the snapshot, and `saved-state` in etcd.
 */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { fixtureOf, type NumberedRelease } from './releases.ts'

/** The hosts whose state directories are recorded. */
export const recordedHosts = ['h1', 'h2', 'h3', 'h4'] as const

/** Unpacks the state directory of a host into an existing folder. */
export function unpackState(release: NumberedRelease, host: string, folder: string): void {
  const archive = fixtureOf(release, 'cluster/state.tar.gz')
  execFileSync('tar', ['-xzf', archive, '-C', folder, '--strip-components=1', host])
}

/** Returns the path of another file of the recording. */
export function recordedPath(
  release: NumberedRelease,
  name: 'token.txt' | 'backup.json' | 'snapshot.json',
): string {
  return fixtureOf(release, `cluster/${name}`)
}

/** Returns the text of such a file. */
export function recordedText(...file: Parameters<typeof recordedPath>): string {
  return readFileSync(recordedPath(...file), 'utf8')
}
