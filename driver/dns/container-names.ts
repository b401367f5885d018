/**
 * The names that Docker's DNS server resolves for a container. They are read from Docker's API, or from its
 * container directory, which is readable while Docker waits for a driver call.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { readRequest, requests } from '../request.ts'

/** Docker recreates a hosts file just before the container joins its networks. */
const freshMs = 30_000

export interface NamedContainer {
  readonly id: string
  /** Where Docker has its hosts file. */
  readonly hostsPath: string | undefined
  readonly networks: readonly {
    /** Empty before the container has been on it. */
    readonly id: string
    readonly name: string
    /** Empty while it does not run. */
    readonly endpoint: string
    /** Its own first. */
    readonly names: readonly string[]
  }[]
}

/** Parses Docker's description of a container. @throws DriverError code `INVALID_REQUEST` if it is invalid */
export function readContainer(id: string, description: unknown): NamedContainer {
  const { Name, HostsPath, NetworkSettings } = readRequest(
    'container',
    requests.container,
    description,
  )
  const own = Name.replace(/^\//, '')
  const networks = Object.entries(NetworkSettings?.Networks ?? {}).map(([name, one]) => ({
    id: one?.NetworkID ?? '',
    name,
    endpoint: one?.EndpointID ?? '',
    // Docker 24 and earlier list only aliases.
    names: [
      ...new Set([own, ...(one?.DNSNames ?? []), ...(one?.Aliases ?? []), id.slice(0, 12)]),
    ].filter((text) => text !== ''),
  }))
  return { id, hostsPath: HostsPath || undefined, networks }
}

/** What was found out about a hosts file, by the container's id. */
export type Seen = Map<string, number>

/**
 * Containers of a folder of Docker's that it may be starting: their hosts files are new. One whose file is as it
 * was `seen` is passed over.
 */
export function findStarting(folder: string, seen: Seen): readonly NamedContainer[] {
  const since = Date.now() - freshMs
  const found: NamedContainer[] = []
  const ids = new Set(readdirSync(folder))
  for (const id of seen.keys()) if (!ids.has(id)) seen.delete(id)
  for (const id of ids) {
    try {
      const { mtimeMs } = statSync(join(folder, id, 'hosts'))
      if (mtimeMs < since) seen.delete(id)
      if (mtimeMs < since || seen.get(id) === mtimeMs) continue
      seen.set(id, mtimeMs)
      const text = readFileSync(join(folder, id, 'config.v2.json'), 'utf8')
      found.push(readContainer(id, JSON.parse(text)))
    } catch {
      // It is being made, or goes.
    }
  }
  return found
}
