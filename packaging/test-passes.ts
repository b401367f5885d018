/**
 * The record of which test shards passed at which commit. Each pass is a Git reference, so passes of
 * several machines can be pushed and fetched.
 */
import { run } from './command.ts'
import { project } from './project.ts'

/** `default` is `npm test`. The others make up `npm run test:long`. */
export const shards = [
  'default',
  'ovs',
  'ovs-cluster',
  'encryption',
  'kernels',
  'hardware',
  'versions',
  'faults',
  'soaks',
  'openstack',
  'install',
] as const
/** The name of a test shard. */
export type Shard = (typeof shards)[number]

const referenceOf = (shard: Shard, commit: string) => `refs/test-passes/${commit}/${shard}`

/** Records that a shard passed at a commit. @throws PackagingError */
export function recordPass(shard: Shard, commit: string, repository = project): void {
  run('git', ['update-ref', referenceOf(shard, commit), commit], { cwd: repository })
}

/** Removes the pass of a shard that failed later at the same commit. @throws PackagingError */
export function revokePass(shard: Shard, commit: string): void {
  run('git', ['update-ref', '-d', referenceOf(shard, commit)], { cwd: project })
}

/** The shards without a recorded pass at a commit. @throws PackagingError */
export function shardsWithoutPass(commit: string): readonly Shard[] {
  const list = ['for-each-ref', '--format=%(refname)', `--points-at=${commit}`, 'refs/test-passes']
  const references = run('git', list, { cwd: project }).split('\n')
  return shards.filter((shard) => !references.includes(referenceOf(shard, commit)))
}

/** The command that runs a shard. */
export function commandOf(shard: Shard): string {
  return shard === 'default' ? 'npm test' : `npm run test:long ${shard}`
}
