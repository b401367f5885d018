/** The settings that follow from a host's membership in a cluster. */

import { knownHostId } from '../core/host/host-id.ts'
import type { Settings } from '../core/settings.ts'
import { refuse } from './error.ts'
import {
  type ClusterMembership,
  clusterFiles,
  readMembership,
  storeEndpoints,
} from './membership.ts'

/** Returns the settings with the cluster's store, if the host is a member. @throws ApiError */
export function withCluster(
  settings: Settings,
  membership: ClusterMembership | undefined = readMembership(clusterFiles(settings.stateDir)),
): Settings {
  if (membership === undefined) return settings
  const ignored = externalStoreSetting(settings)
  if (ignored !== undefined)
    refuse(
      `this host belongs to a cluster that manages its own etcd; remove the setting ${ignored}`,
    )
  const files = clusterFiles(settings.stateDir)
  return {
    ...settings,
    store: `etcd://${storeEndpoints(membership, knownHostId(settings.stateDir)).join()}`,
    storeCa: files.ca,
    storeCert: files.certificate,
    storeKey: files.key,
    underlay: settings.underlay ?? membership.address,
    endpoint: settings.endpoint ?? membership.advertised,
    ...(membership.migrates === true && { encrypt: settings.encrypt ?? 'migrate' }),
    ...(membership.encrypts && { encrypt: settings.encrypt ?? 'on' }),
  }
}

/** Returns the name of a setting that selects an operator's own etcd, if there is one. */
export function externalStoreSetting(settings: Settings): string | undefined {
  if (!settings.store.startsWith('leveldb:')) return 'store'
  const names = ['storeCa', 'storeCert', 'storeKey', 'storeUser', 'storePassword'] as const
  return names.find((name) => settings[name] !== undefined)
}

/** Returns a function that reads the current endpoints, which change with the voters. */
export function followEndpoints(stateDir: string, hostId: string | undefined) {
  return (): readonly string[] => {
    try {
      const membership = readMembership(clusterFiles(stateDir))
      return membership === undefined ? [] : storeEndpoints(membership, hostId)
    } catch {
      // The client keeps its endpoints.
      return []
    }
  }
}
