/** The agent's part of `midonet run`: it creates the network of each job, and removes the job when its command ends. */

import { basename } from 'node:path'
import { ApiError } from '../../api/error.ts'
import { jobRoutes } from '../../api/job.ts'
import type { NetworkReports } from '../../api/report.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { Settings } from '../../core/settings.ts'
import type { Links } from '../../datapath/link.ts'
import { lookUpRoute } from '../../datapath/linux/route-lookup.ts'
import { takenByHost } from '../../driver/model/network/subnet.ts'
import { jobNameLabel, jobNetworkName, jobSocketFolder } from '../../names/job.ts'
import type { Scope } from '../../runtime/scope.ts'
import { dnsProxyAddress, entriesOf } from '../../topology/policy/list.ts'
import { errorMessage } from '../../values/error.ts'
import { Jobs } from './jobs.ts'
import { policyOptionsOf, readJobLists, removeEndedLists, storable } from './lists.ts'
import { addressesIn } from './subnet.ts'
import { findWarnings } from './warnings.ts'

/** Starts the feature. */
export function startJobs(
  scope: Scope,
  core: Pick<Core, 'settings' | 'hostId' | 'store' | 'links' | 'docker'>,
  { reportOfNetwork, jobDenials }: NetworkReports,
): Feature {
  const { settings, hostId, store, links, docker } = core
  const jobs = new Jobs(scope, {
    docker,
    driver: basename(settings.pluginSocket, '.sock'),
    folder: jobSocketFolder(settings.runDir),
    takenBlocks: () => [
      ...takenByHost(links).map(({ cidr }) => cidr),
      ...store
        .list('network')
        .filter(({ host = hostId }) => host === hostId)
        .flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet)),
    ],
  })
  removeEndedLists(scope, store)
  scope.watch({
    name: 'job-denials',
    source: jobDenials,
    handle: ({ job, line }) => jobs.notify(job, { denied: line }),
    // The report at the end of the job has every denial.
    resync: () => {},
  })
  const routes = jobRoutes({
    async list() {
      const { networks } = await docker.listChanged([])
      return networks.flatMap(({ job, name: list, labels }) =>
        job === undefined ? [] : { name: labels?.[jobNameLabel] || list, list },
      )
    },
    async start(request) {
      const { id, name } = request
      const lists = readJobLists(store, request)
      const { stored, entries } = lists
      const parsed = entriesOf({ egress: entries }, 'egress')
      const warnings = await findWarnings(parsed)
      const needed = parsed.flatMap(({ peer }) => (peer.kind === 'cidr' ? peer.cidr : []))
      const optionsFor = (chosen: string) => ({
        ...policyOptionsOf(request, lists, chosen),
        'org.midonet.mtu': String(mtuOf(links)),
      })
      const { network, subnet } = await jobs
        .start(id, { name, needed, optionsFor })
        .catch(rethrowRefusal)
      await store.transact((draft) =>
        draft.put('policyList', { id: jobNetworkName(id), entries: storable(draft, stored) }),
      )
      const { gateway } = addressesIn(subnet)
      const controlPaths = controlPathsOf(settings)
      return { network, dns: dnsProxyAddress, controlPaths, gateway, entries, warnings }
    },
    async end(id, network) {
      const cleanupFailure = await jobs.end(id).then(() => undefined, errorMessage)
      return { report: await reportOfNetwork(network), cleanupFailure }
    },
  })
  return { routes }
}

/**
 * Returns the MTU of the host's link to the internet, or that of Docker's bridge if it is smaller. A job has no option
 * for it, and many paths drop the ICMP errors that would correct a larger one.
 */
function mtuOf(links: Links): number {
  // A VPN may have its default route in another table. No host has its own route to this address (RFC 5737).
  const route = lookUpRoute({ dst: '203.0.113.1' })
  const known = [route.kind === 'unicast' ? route.link : undefined, links.find('docker0')]
  return Math.min(1_500, ...known.flatMap((link) => link?.mtu ?? []))
}

/** Docker wraps the message with which the driver has refused a network. */
function rethrowRefusal(error: unknown): never {
  const reason = /NetworkDriver\.CreateNetwork: midonet: (.*)/s.exec(errorMessage(error))?.[1]
  throw reason === undefined ? error : new ApiError('INVALID_REQUEST', reason)
}

/** The managed plugin sees the host's directories below /host. */
function controlPathsOf(settings: Settings): readonly string[] {
  const { runDir, stateDir, dockerSocket, pluginSocket, dockerProxySocket, managedSocket } =
    settings
  return [runDir, stateDir, dockerSocket, pluginSocket, dockerProxySocket]
    .flatMap((path) => path || [])
    .map((path) => (managedSocket === undefined ? path : path.replace(/^\/host(?=\/)/, '')))
}
