/** The commits that count as released. Each has a folder of fixtures here. */
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'

/** The two pre-release snapshots of 0.1.0, and version 0.1.0. */
export const releases = ['544a776', '472bb45', 'ff1e547d'] as const
export type Release = (typeof releases)[number]

export function fixtureOf(release: Release, name: string): string {
  return join(project, 'test/compat', release, name)
}
