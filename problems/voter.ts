/** Problems of the etcd that a host of a managed cluster runs. */
import type { Catalog, Failure } from './catalog.ts'

/** The reason why an installed version of etcd must not start on data of the version 3.`minor`. */
export interface VersionConflict {
  readonly kind: 'downgrade' | 'skip' | 'learners'
  readonly installed: string
  readonly minor: number
}

/** Returns the problem and its remedy. */
export function describeConflict({ kind, installed, minor }: VersionConflict): string {
  const detail = {
    downgrade: `etcd does not support a downgrade; install etcd 3.${minor} again`,
    skip: `etcd cannot skip a minor version; install etcd 3.${minor + 1} on all voters first`,
    learners:
      'a release before 3.5.20 has stored voters as learners; ' +
      'install 3.5.26 or a later release of 3.5 on all voters first, with which the agents repair that',
  }[kind]
  return `the installed etcd ${installed} cannot use the data of etcd 3.${minor}, because ${detail}`
}

/** The catalog of the problems of voters. */
export const voterProblems = {
  'cluster-etcd-version': (conflict: VersionConflict) =>
    `the etcd of this host does not run: ${describeConflict(conflict)}`,
  'cluster-etcd-version-held': (conflict: VersionConflict) =>
    `the previous etcd of this host still runs, but could not start again: ${describeConflict(conflict)}. ` +
    `To rebuild the store with ${conflict.installed} instead, install that on all voters, and run ` +
    'midonet cluster backup - | midonet cluster restore --force -',
  'cluster-voter-damaged': ({ host, reason }: Failure & { host: string }) =>
    `the etcd data of the voter ${host} is damaged or lost (${reason}); ` +
    `run midonet cluster replace-voter ${host}`,
  'cluster-data-lost': ({ reason, snapshot }: Failure & { snapshot: string | undefined }) =>
    `the etcd data is damaged or lost (${reason}), and no majority of the voters has an intact copy; ` +
    `to return to ${snapshot === undefined ? 'a backup' : 'the last snapshot'}, ` +
    `run midonet cluster restore --force ${snapshot ?? 'FILE'}`,
  'cluster-corruption-unknown': ({ reason }: Failure) =>
    `etcd has raised the alarm CORRUPT and accepts no changes, and this host cannot compare the voters (${reason}); ` +
    'start the voters that midonet cluster status shows as down',
  'cluster-removal-pending': ({ reason }: Failure) =>
    'a removed host may still have access to the store until the etcd of this host restarts, ' +
    `which must wait: ${reason}`,
  'cluster-restart-pending': ({ reason }: Failure) =>
    `the etcd of this host must restart to finish an upgrade, which must wait: ${reason}`,
} satisfies Catalog
