/** The agent's part of `midonet run`: it creates the network of each job, and removes the job when its command ends. */

import { basename } from 'node:path'
import type { Core, Feature } from '../../agent/core.ts'
import type { Settings } from '../../agent/settings.ts'
import { ApiError } from '../../api/error.ts'
import { jobRoutes } from '../../api/job.ts'
import type { NetworkReports } from '../../api/report.ts'
import { takenByHost } from '../../driver/model/network/subnet.ts'
import type { Scope } from '../../runtime/scope.ts'
import { errorMessage } from '../../text/error.ts'
import { jobSocketFolder } from '../../text/job.ts'
import { policyOptionNames } from '../../text/option-names.ts'
import { EntryError, parseEntry } from '../../topology/policy/entry.ts'
import { dnsProxyAddress, formatList, isReference, parseList } from '../../topology/policy/list.ts'
import { expandList } from '../../topology/policy/stored.ts'
import type { Reader } from '../../topology/store/store.ts'
import { Jobs } from './jobs.ts'

/** Starts the feature. */
export function startJobs(
  scope: Scope,
  core: Pick<Core, 'settings' | 'hostId' | 'store' | 'links' | 'docker'>,
  { reportOfNetwork }: NetworkReports,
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
  const routes = jobRoutes({
    async start({ id, allow, observes }) {
      const { egress, blocks } = readAllowed(store, allow)
      // As the network's defaults, the lists need no quoting, and also apply to a container that is attached by hand.
      const options = {
        [policyOptionNames.ingress]: 'none',
        [policyOptionNames.egress]: formatList(egress),
        ...(observes && { [policyOptionNames.observe]: 'true' }),
      }
      const network = await jobs.start(id, options, blocks).catch(rethrowRefusal)
      return { network, dns: dnsProxyAddress, controlPaths: controlPathsOf(settings) }
    },
    async end(id, network) {
      const cleanupFailure = await jobs.end(id).then(() => undefined, errorMessage)
      return { report: await reportOfNetwork(network), cleanupFailure }
    },
  })
  return { routes }
}

/** Parses the values of `--allow`, each of which is a list, and returns the address blocks in it. @throws ApiError */
function readAllowed(
  reader: Reader,
  lists: readonly string[],
): Record<'egress' | 'blocks', readonly string[]> {
  try {
    const entries = lists.flatMap((text) => parseList(text, 'egress'))
    // The limits of a list also apply to the sum.
    const egress = parseList(formatList([...new Set(entries)]), 'egress')
    // A stored list may serve other containers too, so only the job's own entries count.
    const named = egress.find(
      (text) => !isReference(text) && parseEntry(text, 'egress').peer.kind === 'container',
    )
    if (named !== undefined)
      throw new EntryError(
        `${named} names a container, but a job is alone on its network; publish the port and allow host:PORT, ` +
          'or write a full DNS name',
      )
    const peers = expandList(reader, egress, 'egress').map(
      (text) => parseEntry(text, 'egress').peer,
    )
    return { egress, blocks: peers.flatMap((peer) => (peer.kind === 'cidr' ? peer.cidr : [])) }
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    throw new ApiError('INVALID_REQUEST', `--allow: ${error.message}`)
  }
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
