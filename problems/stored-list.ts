/** Problems of stored lists and of a host's default egress list. */
import { andMore, type Catalog, type Failure } from './catalog.ts'

/** The reasons for which a running container lacks the host's default egress list, with their remedies. */
const gaps = {
  started: 'the setting has changed since the start; restart the container',
  gateway: 'org.midonet.gateway=docker bypasses all lists; create the network without that option',
  groups: 'its security groups replace it, and one allows all egress; restrict the chain GROUP-out',
} as const

/** A key of those reasons. */
export type DefaultGap = keyof typeof gaps

/** The catalog of these problems. */
export const storedListProblems = {
  'stored-list-unapplied': ({ reason }: Failure) =>
    `some containers still have the earlier entries of a stored list: ${reason}; the agent keeps trying`,
  'stored-list-unusable': (p: Failure & { container: string; direction: string }) =>
    `container ${p.container}: its ${p.direction} list allows nothing, because ${p.reason}`,
  'default-egress-unusable': ({ reason }: Failure) =>
    `MIDONET_DEFAULT_EGRESS keeps containers without an egress list from starting, because ${reason}`,
  'default-egress-unenforced': (p: { containers: readonly string[]; gap: DefaultGap }) =>
    `container ${p.containers.slice(0, 5).join(', ')}${andMore(Math.max(0, p.containers.length - 5))}: ` +
    `MIDONET_DEFAULT_EGRESS is not in force, because ${gaps[p.gap]}`,
} satisfies Catalog
