/** The features of the agent, in the order of their start. The forwarding worker starts after the last. */

import { startBgp } from '../bgp/feature.ts'
import type { Cluster } from '../cluster/cluster.ts'
import { startEncryption } from '../cluster/encryption/feature.ts'
import { startCluster } from '../cluster/feature.ts'
import { startRestarts } from '../container-restart/feature.ts'
import type { Core } from '../core/core.ts'
import { startConsole } from '../diagnostics/console/feature.ts'
import { startEvents } from '../diagnostics/events/feature.ts'
import { startStatus } from '../diagnostics/status/feature.ts'
import type { StatusSections } from '../diagnostics/status/status.ts'
import { startOpenStack } from '../neutron/feature.ts'
import { startDnsProxy } from '../policy/dns/feature.ts'
import { startDnsForwarder } from '../policy/dns/forwarder/feature.ts'
import { startPolicy } from '../policy/feature.ts'
import { startJobs } from '../policy/job/feature.ts'
import { startTraces } from '../trace/feature.ts'
import { startTraffic } from '../traffic/feature.ts'
import { startFlows } from '../traffic/history/feature.ts'
import { startObservations } from '../traffic/observation/feature.ts'
import { startPlanner } from '../traffic/plan/feature.ts'
import { startReports } from '../traffic/report/feature.ts'
import { startVteps } from '../vtep/feature.ts'
import type { FeatureList } from './feature-list.ts'
import { startGroupAccess } from './group-access.ts'

/** Starts all features. A new feature needs one line here. */
export async function startFeatures(
  features: FeatureList<StatusSections>,
  core: Core,
  cluster: Cluster,
): Promise<void> {
  const { sections } = features
  if (core.settings.dockerProxySocket !== undefined)
    await features.start((await import('../api-proxy/proxy.js')).startDockerProxy, core)
  await features.start(startCluster, core, cluster)
  await features.start(startBgp, core)
  await features.start(startEncryption, core)
  await features.start(startVteps, core)
  await features.start(startOpenStack, core)
  await features.start(startRestarts, core)
  const events = await features.start(startEvents, core)
  const dns = await features.start(startDnsProxy, core)
  await features.start(startDnsForwarder, core, dns)
  await features.start(startPolicy, core, dns)
  const traffic = await features.start(startTraffic, core, dns)
  const flows = await features.start(startFlows, core, dns, traffic)
  const observations = await features.start(startObservations, core, dns, traffic, flows)
  const reports = await features.start(startReports, core, dns, traffic)
  await features.start(startJobs, core, reports)
  await features.start(startGroupAccess, core)
  const planner = await features.start(startPlanner, core, observations, flows)
  await features.start(startTraces, core, dns)
  await features.start(startConsole, core, flows, planner, sections)
  await features.start(startStatus, core, {
    events,
    traffic,
    sections,
    projectNotes: planner.notes,
    storeUrl: () => cluster.storeUrl,
    isUnderlaySetting: (cluster.member?.host ?? core).settings.underlay !== undefined,
  })
}
