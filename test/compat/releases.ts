/** The commits that count as released. Each has a folder of fixtures here. */
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'

export const releases = ['544a776', '472bb45'] as const
export type Release = (typeof releases)[number]

export function fixtureOf(release: Release, name: string): string {
  return join(project, 'test/compat', release, name)
}
