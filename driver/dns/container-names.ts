/**
 * By what names Docker's name server knows a container, read from how Docker describes it: over its API, and
 * in the folder where it keeps its containers, which can be read while Docker waits for us.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { readRequest, requests } from '../request.ts'

/** A hosts file is made anew just before its container's networks are asked to take it. */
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

/** @throws DriverError code `INVALID_REQUEST` for what is no description of a container */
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
    // Docker up to 24 tells of aliases only.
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
