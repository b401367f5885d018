/** A record of the commits that agents make in an etcd. */
import type { EtcdCalls } from '../../../topology/store/etcd/client.ts'
import { followedEnd, followedStart } from '../../../topology/store/etcd/follow.ts'
import { headKey } from '../../../topology/store/etcd/history.ts'

/** One etcd revision. */
export interface LoggedCommit {
  /** Whether it wrote the head key, and so can conflict with the commits of other hosts. */
  readonly isSerialized: boolean
  /** The changed objects as `kind/id`, with a leading minus for a deletion. */
  readonly objects: readonly string[]
}

/** Starts to record. The returned list grows until the client is closed. */
export async function logCommits(client: EtcdCalls): Promise<readonly LoggedCommit[]> {
  const commits: LoggedCommit[] = []
  const { revision: start } = await client.range({ key: headKey })
  await client.watch(followedStart, followedEnd, start + 1, {
    response({ events }) {
      for (const revision of new Set(events.map((event) => event.revision))) {
        const own = events.filter((event) => event.revision === revision)
        const objects = own.flatMap(({ key, value }) => {
          const [, name] = key.split('/midonet/v1/')
          return name === undefined ? [] : `${value === undefined ? '-' : ''}${name}`
        })
        commits.push({ isSerialized: own.some(({ key }) => key === headKey), objects })
      }
    },
    ended() {},
  })
  return commits
}

/** Describes a commit by its kinds, as in `serialized: -binding -port`. */
export function describeCommit({ isSerialized, objects }: LoggedCommit): string {
  const kinds = new Set(objects.map((name) => name.slice(0, name.indexOf('/'))))
  return `${isSerialized ? 'serialized' : 'independent'}: ${[...kinds].sort().join(' ')}`
}
