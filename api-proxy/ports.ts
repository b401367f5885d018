/** The ports in Docker's responses to container inspect and list requests. */

import type { Inspections } from '../driver/container/inspections.ts'
import type { ContainerRecords } from '../driver/container/records.ts'
import { portBindingsOf, reportsPorts } from '../driver/model/ports/port-binding.ts'
import type { Endpoint } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'
import { replacePorts } from './json-edit.ts'

/** The dependencies of the ports. */
export interface PortDependencies {
  readonly store: Store
  /** A list response lacks the exposed ports. A container that is not inspected in time is listed without them. */
  readonly inspections: Pick<Inspections, 'complete'>
  readonly records: Pick<ContainerRecords, 'get'>
}

/** A port in a list response. */
interface ListedPort {
  readonly IP?: string
  readonly PrivatePort: number
  readonly PublicPort?: number
  readonly Type: string
}

/** The ports in an inspect response, by names such as `80/tcp`. A port that is only exposed has `null`. */
type PortMap = Record<string, readonly { HostIp: string; HostPort: string }[] | null>

/** The fields of a container that both responses may have. */
interface Container {
  readonly Id: string
  readonly Ports?: readonly ListedPort[] | null
  readonly Config?: { readonly ExposedPorts?: object | null } | null
  readonly NetworkSettings?: {
    readonly Ports?: PortMap | null
    readonly Networks?: Readonly<Record<string, { readonly EndpointID?: string } | null>> | null
  } | null
}

/** Returns the body of a response with the ports added. The store has the published ports before `start` returns. */
export async function addPorts(
  { store, inspections, records }: PortDependencies,
  body: string,
): Promise<string> {
  const parsed = parse(body)
  if (parsed === undefined) return body
  if (!Array.isArray(parsed)) return replacePorts(body, [inspectedPorts(store, parsed)])
  const attached = new Set(parsed.filter((container) => endpointsOf(store, container).length > 0))
  await inspections.complete([...attached].map(({ Id }) => Id))
  const listed = (container: Container) =>
    merge([
      ...(container.Ports ?? []),
      ...publishedOf(store, container),
      ...(records.get(container.Id)?.config?.exposed ?? []).flatMap(portNamed),
    ])
  return replacePorts(
    body,
    parsed.map((container) => (attached.has(container) ? listed(container) : undefined)),
  )
}

function parse(body: string): Container | Container[] | undefined {
  try {
    return JSON.parse(body) ?? undefined
  } catch {
    return undefined
  }
}

/** Returns the endpoints whose ports Docker omits. A stopped container has none. */
function endpointsOf(store: Store, container: Container): readonly Endpoint[] {
  return Object.values(container.NetworkSettings?.Networks ?? {})
    .flatMap((network) => store.get('endpoint', network?.EndpointID) ?? [])
    .filter((endpoint) => reportsPorts(store, endpoint))
}

function publishedOf(store: Store, container: Container): readonly ListedPort[] {
  return endpointsOf(store, container)
    .flatMap((endpoint) => portBindingsOf(store, endpoint))
    .map(({ hostAddress, port, hostPort, protocol }) => ({
      IP: hostAddress,
      PrivatePort: port,
      PublicPort: hostPort,
      Type: protocol,
    }))
}

function exposedOf(container: Container): readonly ListedPort[] {
  return Object.keys(container.Config?.ExposedPorts ?? {}).flatMap(portNamed)
}

/** Parses a name such as `80/tcp` or `80`. The result is empty for any other text. */
function portNamed(name: string): readonly ListedPort[] {
  const [, port, Type = 'tcp'] = name.toLowerCase().match(/^(\d+)(?:\/(\w+))?$/) ?? []
  return port === undefined ? [] : [{ PrivatePort: Number(port), Type }]
}

function nameOf({ PrivatePort, Type }: ListedPort): string {
  return `${PrivatePort}/${Type}`
}

/** Removes duplicates and the exposed entry of each published port, and orders the ports as Docker 28 does. */
function merge(ports: readonly ListedPort[]): readonly ListedPort[] {
  const published = new Set(ports.filter((port) => port.PublicPort !== undefined).map(nameOf))
  const kept = ports.filter((port) => port.PublicPort !== undefined || !published.has(nameOf(port)))
  const unique = new Map(
    kept.map((mapping) => [`${nameOf(mapping)} ${mapping.IP} ${mapping.PublicPort}`, mapping]),
  )
  return [...unique.values()].sort(
    (a, b) => a.PrivatePort - b.PrivatePort || (a.PublicPort ?? 0) - (b.PublicPort ?? 0),
  )
}

/** Returns the ports for an inspect response, or undefined if Docker's are complete. */
function inspectedPorts(store: Store, container: Container): PortMap | undefined {
  if (endpointsOf(store, container).length === 0) return undefined
  // Docker reports the ports on the container's networks of other drivers.
  const reported = Object.entries(container.NetworkSettings?.Ports ?? {}).flatMap(
    ([name, bindings]) =>
      portNamed(name).flatMap((port) =>
        (bindings ?? []).map((binding) => ({
          ...port,
          IP: binding.HostIp,
          PublicPort: Number(binding.HostPort),
        })),
      ),
  )
  const all = merge([...reported, ...publishedOf(store, container), ...exposedOf(container)])
  // Docker orders the names as text.
  const ports: PortMap = Object.fromEntries(
    all
      .map(nameOf)
      .sort()
      .map((name) => [name, null]),
  )
  for (const mapping of all) {
    if (mapping.PublicPort === undefined) continue
    const binding = { HostIp: mapping.IP ?? '', HostPort: String(mapping.PublicPort) }
    ports[nameOf(mapping)] = [...(ports[nameOf(mapping)] ?? []), binding]
  }
  return ports
}
