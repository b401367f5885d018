/** The BGP feature. The speakers are loaded only if the topology has BGP, or if a previous agent has run them. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { Feature } from '../core/core.ts'
import type { Settings } from '../core/settings.ts'
import { vethPrefixes } from '../names/interface-name.ts'
import { OnDemand } from '../runtime/on-demand.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import type { Kind } from '../topology/model.ts'
import { drainBefore } from './drain.ts'
import type { BgpDependencies } from './host.ts'
import type { SessionStatus } from './speakers.ts'

const bgpKinds: readonly Kind[] = ['bgpPeer', 'bgpNetwork', 'bgpDrain', 'learnedRoute']

/** Returns the runtime directory of the routing daemons. */
export function bgpFolder(settings: Pick<Settings, 'runDir'>): string {
  return join(settings.runDir, 'bgp')
}

/**
 * Runs a routing daemon for each router that has an AS number and a port on this host. Resolves when the learned routes
 * are restored. The worker must start later, or it would evict the flows that depend on them.
 */
export async function startBgp(
  scope: Scope,
  core: BgpDependencies,
): Promise<Feature<{ readonly sessions: readonly SessionStatus[] }>> {
  const { settings, hostId, store, links } = core
  const folder = bgpFolder(settings)
  const speakers = await OnDemand.open(scope, {
    name: 'bgp-start',
    isNeeded:
      bgpKinds.some((kind) => store.list(kind).length > 0) ||
      existsSync(folder) ||
      links.list().some(({ name }) => name.startsWith(vethPrefixes.speaker)),
    trigger: onStore(store, ({ kind }) => kind === 'bgpPeer' || kind === 'bgpNetwork'),
    start: async (own) => (await import('./host.js')).startSpeakers(own, core, folder),
  })
  return {
    status: () => ({ sessions: speakers.current?.sessions() ?? [] }),
    settled: () => speakers.settled(),
    drainBefore: (change, commit) => drainBefore(scope, { store, host: hostId }, change, commit),
  }
}
