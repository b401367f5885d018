/** A job: the unit that the runner schedules, times and reports. */
import { basename } from 'node:path'
import { cachePathOf, type Download, type Suite } from '../downloads/catalog.ts'
import type { Series } from '../downloads/kernel.ts'

/** The shards that a release requires. `default` is `npm test`. */
export const gateShards = [
  'default',
  'features',
  'ovs',
  'encryption',
  'kernels',
  'hardware',
  'versions',
  'faults',
  'soaks',
  'openstack',
  'install',
] as const

/** `optional` has repeats and upstream suites. `search` has the random tests that `npm run test:search` repeats. */
export const shards = [...gateShards, 'optional', 'search'] as const
export type Shard = (typeof shards)[number]

export interface Guest {
  readonly kernel: Series
  /** Default 1: on a busy host, two emulated processors mostly wait for each other. */
  readonly processors?: number
  readonly memoryMb?: number
  /** More options of `npm run vm`. */
  readonly options?: readonly string[]
}

export interface Job {
  /** Paths below `test/`, without `.test.ts`. They run one after the other. */
  readonly files: readonly string[]
  /** The shard determines `isLong` and `isFullSize` of `effort.ts`. */
  readonly shards: readonly Shard[]
  /** Default: the name of the first file. */
  readonly name?: string
  /** Distinguishes jobs that run the same files. It follows the name after an `@`. */
  readonly variant?: string
  /** ava's patterns for the titles to run. A pattern that selects no test fails the job. */
  readonly match?: readonly string[]
  /** Downloads besides the common Debian packages and the guest's kernel. */
  readonly needs?: readonly Download[]
  readonly env?: Readonly<Record<string, string>>
  /** Runs the job in QEMU. */
  readonly guest?: Guest
  /** The processors that it reserves without `guest`, for example for a guest that the test starts itself. */
  readonly processors?: number
  /** Loads all files into one process, so that they share fixtures. Their titles must differ. */
  readonly isBundled?: boolean
  /** Runs the job in this machine's network instead of an empty network namespace. */
  readonly isOnline?: boolean
}

/** The name by which a job is selected and reported, such as `docker@docker-sid`. */
export function nameOf({ name, files, variant, guest }: Job): string {
  const kernel = guest === undefined ? undefined : `linux-${guest.kernel}`
  return [name ?? basename(files[0] ?? ''), variant, kernel].filter(Boolean).join('@')
}

/** The fields of a job that runs against a program of another Debian release. */
export function against(
  program: 'docker' | 'etcd' | 'frr' | 'firewall',
  suite: Suite,
  moreNeeds: readonly Download[] = [],
): Pick<Job, 'variant' | 'needs' | 'env'> {
  const root = `${program}-${suite}` as const
  const variable = {
    docker: 'MIDONET_ENGINE_ROOT',
    etcd: 'MIDONET_ETCD_ROOT',
    frr: 'MIDONET_FRR_ROOT',
    firewall: 'MIDONET_FIREWALL_ROOT',
  }[program]
  return { variant: root, needs: [root, ...moreNeeds], env: { [variable]: cachePathOf(root) } }
}

/**
 * The settings of a random system test that runs for minutes. It is often idle for a moment, so without a reservation
 * all of them would start together, and starve each other's agents.
 */
export const soak = { shards: ['soaks', 'search'], processors: 2 / 3 } as const
