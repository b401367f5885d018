/** Problems of containers that are down because their start has failed in this driver. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of these problems. */
export const startProblems = {
  'container-start-pending': ({ container, reason }: Failure & { container: string }) =>
    `container ${container} could not start (${reason}), and the agent starts it as soon as that is possible; ` +
    `to keep it stopped, run: docker update --restart no ${container}`,
  'container-start-failed': ({ container, reason }: Failure & { container: string }) =>
    `container ${container} could not start (${reason}), and the agent does not start it; remove it if ` +
    `you do not need it, or correct the cause and run: docker start ${container}`,
} satisfies Catalog
