/** The commits that count as released. Each has a folder of fixtures here. */
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'

/** Version 0.3.0. Its interfaces must keep working, and a cluster upgrades from it under traffic. */
export const latestRelease = '54dc4cf5'

/** The download with the programs of the latest release. */
export const latestPlugin = `plugin-${latestRelease}` as const

/** Versions 0.1.0, 0.2.0 and 0.3.0. Only they have fixtures of the histories and of a managed cluster. */
export const numberedReleases = ['ff1e547d', '5b55d543', latestRelease] as const
export type NumberedRelease = (typeof numberedReleases)[number]

/** The two pre-release snapshots of 0.1.0, and the numbered releases. */
export const releases = ['544a776', '472bb45', ...numberedReleases] as const
export type Release = (typeof releases)[number]

export function fixtureOf(release: Release, name: string): string {
  return join(project, 'test/compat', release, name)
}
