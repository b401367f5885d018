/** Faults that tests inject into an etcd cluster under load. */

import { setTimeout as delay } from 'node:timers/promises'
import { isLong } from '../../effort.ts'
import type { EtcdCluster } from './etcd-cluster.ts'

/** A fault and its recovery. */
export interface ClusterFault {
  /** A description that completes a test title after "while". */
  readonly what: string
  befall(cluster: EtcdCluster): Promise<void>
}

/** The long outage tests our timeouts rather than etcd, so other releases of etcd do not repeat it. */
const stopMs = isLong && process.env.MIDONET_ETCD_ROOT === undefined ? 30_000 : 2_500

/** Each delay is the length of an outage. */
export const clusterFaults: readonly ClusterFault[] = [
  {
    what: 'a member is killed and restarted',
    async befall(cluster) {
      await cluster.kill(0)
      await delay(500)
      cluster.run(0)
    },
  },
  {
    what: 'the leader is killed and restarted',
    async befall(cluster) {
      const leader = await cluster.leader()
      await cluster.kill(leader)
      await delay(1_000)
      cluster.run(leader)
    },
  },
  {
    what: 'the leader is paused',
    async befall(cluster) {
      const leader = await cluster.leader()
      cluster.signal(leader, 'SIGSTOP')
      await delay(stopMs)
      cluster.signal(leader, 'SIGCONT')
    },
  },
  {
    what: 'all members are killed and restarted with their data',
    async befall(cluster) {
      for (let at = 0; at < cluster.size; at++) await cluster.kill(at)
      await delay(500)
      for (let at = 0; at < cluster.size; at++) cluster.run(at)
    },
  },
]
