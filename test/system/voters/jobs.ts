/** The jobs that test the etcd of a managed cluster: its restarts, its versions, its data and its privileges. */
import { numberedPlugins } from '../../compat/releases.ts'
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/voters/one-voter'], shards: ['faults'] },
  { files: ['system/voters/three-voters'], shards: ['faults'], needs: ['etcd-forky'] },
  {
    files: ['system/voters/etcd-versions'],
    shards: ['versions'],
    needs: ['plugin-ff1e547d', 'etcd-forky'],
  },
  {
    files: ['system/voters/etcd-plugin'],
    shards: ['install'],
    needs: ['plugin', ...numberedPlugins],
  },
]
