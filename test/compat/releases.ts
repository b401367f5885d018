/** The commits that count as released. Each has a folder of fixtures here. */
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'

/** Versions 0.1.0 and 0.2.0. Only they have fixtures of the histories, the JSON output and the metrics. */
export const numberedReleases = ['ff1e547d', '5b55d543'] as const
export type NumberedRelease = (typeof numberedReleases)[number]

/** The downloads with the programs of these releases. */
export const numberedPlugins = numberedReleases.map((release) => `plugin-${release}` as const)

/** The two pre-release snapshots of 0.1.0, and the numbered releases. */
export const releases = ['544a776', '472bb45', ...numberedReleases] as const
export type Release = (typeof releases)[number]

export function fixtureOf(release: Release, name: string): string {
  return join(project, 'test/compat', release, name)
}
