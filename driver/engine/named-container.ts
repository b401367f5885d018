/**
 * The names that Docker's DNS server resolves for a container. They are read from Docker's API, or from its
 * container directory, which is readable while Docker waits for a driver call.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { readRequest, requests } from '../request.ts'

/** Docker recreates a hosts file just before the container joins its networks. */
const freshMs = 30_000

/** A container and its DNS names on each network. */
export interface NamedContainer {
  readonly id: string
  readonly name: string
  /** The path of the container's hosts file on the host. */
  readonly hostsPath: string | undefined
  /** The service and the hash of its configuration, if Compose has created the container or its original. */
  readonly compose?: { readonly service: string; readonly hash: string }
  readonly networks: readonly {
    /** The network id. It is empty until the container has first joined the network. */
    readonly id: string
    readonly name: string
    /** The endpoint id. It is empty while the container is stopped. */
    readonly endpoint: string
    /** The container name, followed by its aliases. */
    readonly names: readonly string[]
    /** The options of the endpoint. */
    readonly options?: Readonly<Record<string, string>>
    /** The MAC address that the container's settings request. */
    readonly fixedMac?: string
  }[]
}

/** Parses Docker's description of a container. @throws DriverError code `INVALID_REQUEST` if it is invalid */
export function readContainer(id: string, description: unknown): NamedContainer {
  const { Name, HostsPath, Config, NetworkSettings } = readRequest(
    'container',
    requests.container,
    description,
  )
  const containerName = Name.replace(/^\//, '')
  const networks = Object.entries(NetworkSettings?.Networks ?? {}).map(([name, one]) => ({
    id: one?.NetworkID ?? '',
    name,
    endpoint: one?.EndpointID ?? '',
    ...(one?.DriverOpts && { options: one.DriverOpts }),
    ...withFixedMac(one?.DesiredMacAddress || Config?.MacAddress),
    // Docker 24 and earlier list only aliases.
    names: [
      ...new Set([
        containerName,
        ...serviceNames(containerName, Config?.Labels ?? {}, name),
        ...(one?.DNSNames ?? []),
        ...(one?.Aliases ?? []),
        id.slice(0, 12),
      ]),
    ].filter((text) => text !== ''),
  }))
  const service = Config?.Labels?.['com.docker.compose.service']
  const hash = Config?.Labels?.['com.docker.compose.config-hash']
  const compose = service && hash ? { compose: { service, hash } } : {}
  return { id, name: containerName, hostsPath: HostsPath || undefined, networks, ...compose }
}

function withFixedMac(mac: string | null | undefined): { fixedMac?: string } {
  return mac ? { fixedMac: mac.toLowerCase() } : {}
}

/**
 * Returns the names of a Swarm task's service, which Docker does not list as aliases. An image can set labels too, so
 * they count only if the names of the container and the network confirm them.
 */
function serviceNames(
  container: string,
  labels: Readonly<Record<string, string>>,
  network: string,
): readonly string[] {
  const service = labels['com.docker.swarm.service.name']
  if (service === undefined || /^(.+)\.[0-9a-z]+\.[0-9a-z]{25}$/.exec(container)?.[1] !== service)
    return []
  const stack = `${labels['com.docker.stack.namespace']}_`
  const isOfStack = service.startsWith(stack) && network.startsWith(stack)
  return isOfStack ? [service.slice(stack.length), service] : [service]
}

/** Reads a container from Docker's container directory. Throws if its file is missing or invalid. */
export function readStoredContainer(folder: string, id: string): NamedContainer {
  return readContainer(id, JSON.parse(readFileSync(join(folder, id, 'config.v2.json'), 'utf8')))
}

/** The last observed modification time of each hosts file, by container id. */
export type ModificationTimes = Map<string, number>

/**
 * Returns the containers in Docker's container directory that may be starting, because their hosts files are
 * new. Skips a container whose file has not changed since it was recorded in `seen`.
 */
export function findStarting(folder: string, seen: ModificationTimes): readonly NamedContainer[] {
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
      found.push(readStoredContainer(folder, id))
    } catch {
      // The container is being created or removed.
    }
  }
  return found
}
