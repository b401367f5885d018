/**
 * `npm run bench [NAME...]`: a table, and build/bench.json. `quick` selects what users wait for, in about ten minutes.
 * `huge` is measured only when it is named.
 */

import { join } from 'node:path'
import { built } from '../../packaging/project.ts'
import { latestPlugin } from '../compat/releases.ts'
import type { Download } from '../downloads/catalog.ts'
import { fetchDownloads } from '../downloads/fetch.ts'
import { benchBgp } from './bgp.ts'
import { benchBgpGateways } from './bgp-gateways.ts'
import { benchBgpHosts } from './bgp-hosts.ts'
import { benchChecksum } from './checksum.ts'
import { benchRealChurn } from './churn-real.ts'
import { benchCli } from './cli.ts'
import { benchCluster } from './cluster.ts'
import { benchCommit } from './commit.ts'
import { benchCompose, benchCrowd } from './compose.ts'
import { benchConnections, benchLink, benchOutside } from './connections.ts'
import { benchConsole } from './console.ts'
import { benchDnsPauses } from './dns-pauses.ts'
import { benchDocker } from './docker.ts'
import { benchEndpoints } from './endpoints.ts'
import { benchEtcd } from './etcd.ts'
import { benchFaults, benchPortMove } from './faults.ts'
import { benchFirstConnection } from './first-connection.ts'
import { benchFlood } from './flood.ts'
import { benchFlows } from './flows.ts'
import { benchEndurance, benchFootprint, benchMemory, benchWrites } from './footprint.ts'
import { benchAttachmentGrowth, benchIdle, benchNetworkGrowth, benchPortGrowth } from './growth.ts'
import {
  benchEncryption,
  benchGroupOnModule,
  benchOvs,
  benchSimCost,
  benchVipCost,
} from './guest.ts'
import { benchHosts } from './hosts.ts'
import { benchLockDown } from './lock-down.ts'
import { benchLookups } from './lookups.ts'
import { benchMasks } from './masks.ts'
import { benchOpenStack } from './openstack.ts'
import { benchPolicy } from './policy.ts'
import { benchPreparation } from './preparation.ts'
import { benchPublicServer } from './public-server.ts'
import { benchQos } from './qos.ts'
import { formatRow, heading, saveRow } from './report.ts'
import type { Row } from './row.ts'
import { benchSandbox } from './sandbox.ts'
import { benchChurn } from './scale.ts'
import { benchHugeScale, benchScale } from './scale-real.ts'
import { benchSim } from './sim.ts'
import { benchStages } from './stages.ts'
import { benchStatePush } from './state-push.ts'
import { benchStore } from './store.ts'
import { benchStoredLists } from './stored-lists.ts'
import { benchNodeLoss, benchPlugin, benchSwarm } from './swarm.ts'
import { benchTls } from './tls.ts'
import { benchTrace } from './trace.ts'
import { benchVipGrowth } from './vip-growth.ts'
import { benchVipRate, benchVipUpcalls } from './vip-hosts.ts'
import { benchVipLabel } from './vip-label.ts'
import { benchVtep } from './vtep.ts'
import { workloads } from './workloads.ts'

interface Bench {
  /** The names that select the benchmark. */
  readonly names: readonly string[]
  readonly needs?: readonly Download[]
  /** A benchmark with several measurements yields the rows of each, so that an interruption does not lose them. */
  readonly run: () => readonly Row[] | Promise<readonly Row[]> | AsyncIterable<Row>
}

const benches: readonly Bench[] = [
  { names: ['quick', 'compose'], needs: ['packages', 'conda-compose'], run: benchCompose },
  { names: ['quick', 'crowd'], needs: ['packages', 'conda-compose'], run: benchCrowd },
  { names: ['sim'], run: benchSim },
  { names: ['sim', 'flows'], run: benchFlows },
  { names: ['state'], needs: ['packages'], run: benchStatePush },
  { names: ['masks'], run: benchMasks },
  { names: ['stages'], run: benchStages },
  { names: ['growth', 'preparation'], run: benchPreparation },
  { names: ['qos'], needs: ['packages'], run: benchQos },
  { names: ['guest'], run: benchSimCost },
  { names: ['encryption'], run: benchEncryption },
  { names: ['checksum'], run: benchChecksum },
  { names: ['ovs'], run: benchOvs },
  { names: ['ovs', 'ct'], needs: ['packages', 'ovn'], run: benchGroupOnModule },
  { names: ['endpoints'], needs: ['packages'], run: benchEndpoints },
  { names: ['growth', 'growth-network'], needs: ['packages'], run: benchNetworkGrowth },
  { names: ['growth', 'growth-port'], needs: ['packages'], run: benchPortGrowth },
  {
    names: ['growth', 'growth-member'],
    needs: ['packages'],
    run: () => benchAttachmentGrowth('web'),
  },
  { names: ['growth', 'growth-cni'], needs: ['packages'], run: () => benchAttachmentGrowth() },
  { names: ['growth', 'growth-vip'], needs: ['packages'], run: benchVipGrowth },
  { names: ['idle'], needs: ['packages'], run: benchIdle },
  { names: ['quick', 'footprint', 'memory'], needs: ['packages'], run: benchMemory },
  { names: ['footprint'], needs: ['packages', latestPlugin], run: benchFootprint },
  { names: ['writes'], needs: ['packages'], run: benchWrites },
  { names: ['endurance'], needs: ['packages'], run: benchEndurance },
  { names: ['scale'], needs: ['packages'], run: benchScale },
  { names: ['store'], run: benchStore },
  { names: ['churn'], run: benchChurn },
  { names: ['cli'], run: benchCli },
  { names: ['bgp'], needs: ['packages'], run: benchBgp },
  { names: ['bgp-hosts'], needs: ['packages'], run: benchBgpHosts },
  { names: ['bgp-gateways'], needs: ['packages'], run: benchBgpGateways },
  { names: ['quick', 'docker'], needs: ['packages'], run: benchDocker },
  { names: ['conn', 'inside'], needs: ['packages'], run: benchConnections },
  { names: ['conn', 'outside'], needs: ['packages'], run: benchOutside },
  { names: ['quick', 'conn', 'link'], needs: ['packages'], run: benchLink },
  { names: ['conn', 'flood'], needs: ['packages'], run: benchFlood },
  { names: ['conn', 'first'], needs: ['packages'], run: benchFirstConnection },
  ...Object.entries(workloads).map(
    ([name, run]): Bench => ({ names: ['workloads', name], needs: ['packages'], run }),
  ),
  { names: ['public-server'], needs: ['packages'], run: benchPublicServer },
  { names: ['policy'], needs: ['packages'], run: benchPolicy },
  { names: ['lookups'], needs: ['packages'], run: benchLookups },
  { names: ['dns-pauses'], needs: ['packages'], run: benchDnsPauses },
  { names: ['lock-down'], needs: ['packages', 'conda-compose'], run: benchLockDown },
  { names: ['tls'], needs: ['packages', 'proxy-packages'], run: benchTls },
  { names: ['stored-lists'], needs: ['packages'], run: benchStoredLists },
  { names: ['quick', 'sandbox'], needs: ['packages'], run: benchSandbox },
  { names: ['cluster'], needs: ['packages'], run: benchCluster },
  { names: ['trace'], needs: ['packages'], run: benchTrace },
  { names: ['hosts'], needs: ['packages'], run: benchHosts },
  { names: ['vip-hosts', 'vip-upcalls'], needs: ['packages'], run: benchVipUpcalls },
  { names: ['vip-hosts', 'vip-rate'], needs: ['packages'], run: benchVipRate },
  { names: ['vip-hosts', 'vip-ipvs'], needs: ['packages', 'ipvs'], run: benchVipCost },
  { names: ['vip-label'], needs: ['packages', 'conda-compose'], run: benchVipLabel },
  { names: ['swarm', 'plugin'], needs: ['packages', 'plugin'], run: benchPlugin },
  { names: ['swarm'], needs: ['packages', 'plugin'], run: benchSwarm },
  { names: ['swarm', 'node-loss'], needs: ['packages', 'plugin'], run: benchNodeLoss },
  { names: ['vtep'], needs: ['packages'], run: benchVtep },
  { names: ['console'], needs: ['packages', 'console-packages'], run: benchConsole },
  {
    names: ['openstack'],
    needs: ['packages', 'wheel-packages', 'openstack-bookworm'],
    run: benchOpenStack,
  },
  { names: ['commit'], needs: ['packages'], run: benchCommit },
  { names: ['churn-real'], needs: ['packages'], run: benchRealChurn },
  { names: ['etcd'], needs: ['packages'], run: benchEtcd },
  { names: ['faults', 'port-move'], needs: ['packages'], run: benchPortMove },
  { names: ['faults'], needs: ['packages'], run: benchFaults },
]

const asked = process.argv.slice(2)
const known = [...benches, { names: ['huge'], run: benchHugeScale }]
for (const name of asked)
  if (!known.some(({ names }) => names.includes(name)))
    throw new RangeError(
      `there is no benchmark ${name}; there are ${[...new Set(known.flatMap((bench) => bench.names))].join(', ')}`,
    )
const chosen =
  asked.length === 0
    ? benches
    : known.filter(({ names }) => names.some((name) => asked.includes(name)))
console.log(heading)
for (const { names, needs = [], run } of chosen) {
  try {
    fetchDownloads(needs)
    for await (const row of await run()) {
      saveRow(row, join(built, 'bench.json'))
      console.log(formatRow(row))
    }
  } catch (error) {
    // A failure must not prevent the other benchmarks.
    console.error(`${names.join(', ')}: not measured:`, error)
    process.exitCode = 1
  }
}
