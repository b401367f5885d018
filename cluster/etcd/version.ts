/** etcd's rules for a change of its version. */
import type { VersionConflict } from '../../problems/voter.ts'
import { minorOf } from './binary.ts'
import type { StoredCluster } from './database.ts'

/**
 * Returns why a version must not start on a member's data, or undefined if it may. `voters` has the ids of the
 * members that vote.
 */
export function versionConflict(
  installed: string,
  stored: StoredCluster | undefined,
  voters: readonly string[],
): VersionConflict | undefined {
  const minor = minorOf(stored?.version ?? '')
  // A new cluster has the version 3.0 until its members have reported theirs.
  if (stored === undefined || minor === 0) return undefined
  const step = minorOf(installed) - minor
  if (step < 0) return { kind: 'downgrade', installed, minor }
  if (step > 1) return { kind: 'skip', installed, minor }
  // Releases 3.5.1 to 3.5.19 do not store a promotion in the database, from which 3.6 takes the members.
  if (minor === 5 && step === 1 && stored.learners.some((id) => voters.includes(id)))
    return { kind: 'learners', installed, minor }
  return undefined
}
