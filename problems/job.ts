/** Problems of the jobs of `midonet run`. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of these problems. */
export const jobProblems = {
  'job-cleanup-failed': ({ network, reason }: Failure & { network: string }) =>
    `the container or the network of the ended job ${network} cannot be removed: ${reason}; ` +
    'disconnect other containers from the network, and check that Docker works',
} satisfies Catalog
