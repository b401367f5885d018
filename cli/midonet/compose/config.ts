/** A project as Compose has merged and resolved it. It has passwords, so it is never printed, stored or sent. */
import { isDeepStrictEqual } from 'node:util'
import type { DeclaredService } from '../../../api/plan.ts'
import { fieldsOf } from '../../../values/fields.ts'

type Values = Readonly<Record<string, string | number | boolean | null>>

/** A published port. Compose 1 prints one with an address as `ADDRESS:PORT:TARGET/PROTOCOL`. */
type Port =
  | string
  | {
      readonly target: number
      readonly published?: string | number
      readonly protocol?: string
      readonly host_ip?: string
    }

/** The fields of a service that the commands read. */
export interface ServiceConfig {
  readonly image?: string
  readonly labels?: Values
  readonly dns?: readonly string[]
  readonly environment?: Values
  readonly network_mode?: string
  readonly ipc?: string
  readonly pid?: string
  readonly volumes_from?: readonly string[]
  readonly networks?: Readonly<Record<string, { readonly driver_opts?: Values } | null>>
  readonly ports?: readonly Port[]
  readonly expose?: readonly (string | number)[]
  readonly volumes?: readonly (string | { readonly source?: string })[]
  readonly pre_start?: readonly object[]
  /** Set for a service that another program than Docker runs. */
  readonly provider?: object
}

/** The fields of a network that the commands read. */
export interface NetworkConfig {
  readonly name?: string
  readonly driver?: string
  readonly driver_opts?: Values
  readonly external?: unknown
  readonly internal?: boolean
  readonly enable_ipv4?: boolean
  readonly enable_ipv6?: boolean
  readonly ipam?: { readonly config?: readonly { readonly subnet?: string }[] }
}

/** The output of `docker compose config`. */
export interface Config {
  /** Compose 1 omits it. */
  readonly name?: string
  readonly services: Readonly<Record<string, ServiceConfig>>
  readonly networks?: Readonly<Record<string, NetworkConfig | null>>
  readonly jobs?: object
}

/** A network that a service uses. */
export interface UsedNetwork extends NetworkConfig {
  readonly key: string
  readonly name: string
}

/** Returns the keys of a service's networks. */
export function networkKeysOf({
  network_mode,
  networks = {},
  provider,
}: ServiceConfig): readonly string[] {
  if (network_mode !== undefined || provider !== undefined) return []
  return Object.keys(networks).length === 0 ? ['default'] : Object.keys(networks)
}

/** Returns the networks that the services use. */
export function usedNetworks(config: Config, project: string): readonly UsedNetwork[] {
  return [...new Set(Object.values(config.services).flatMap(networkKeysOf))].map((key) => {
    const network = config.networks?.[key]
    return {
      ...network,
      key,
      name: network?.name ?? (network?.external ? key : `${project}_${key}`),
    }
  })
}

/** Returns a label of a service. */
export function labelOf(service: ServiceConfig | undefined, key: string): string | undefined {
  const value = service?.labels?.[key]
  return value === undefined ? undefined : String(value ?? '')
}

/** Returns the published ports of a service. `isFixed` is false if Docker chooses the host's port. */
export function publishedOf({ ports = [] }: ServiceConfig) {
  return ports.map((port): DeclaredService['published'][number] & { readonly isFixed: boolean } => {
    if (typeof port !== 'string') {
      const { target, published, protocol = 'tcp', host_ip = '' } = port
      return {
        port: Number(target),
        protocol,
        hostAddress: anyAsEmpty(host_ip),
        isFixed: Boolean(published),
      }
    }
    const [, address = '', published, target, protocol = 'tcp'] =
      /^(?:(?:\[?(.*?)\]?:)?([\d-]*):)?(\d+)(?:\/(\w+))?$/.exec(port) ?? []
    return {
      port: Number(target),
      protocol,
      hostAddress: anyAsEmpty(address),
      isFixed: Boolean(published),
    }
  })
}

function anyAsEmpty(address: string): string {
  return ['0.0.0.0', '::'].includes(address) ? '' : address
}

/** Returns the services whose namespaces a service joins. */
export function ownersOf({ network_mode, ipc, pid }: ServiceConfig = {}): readonly string[] {
  return [network_mode, ipc, pid].flatMap((mode) => /^service:(.+)/.exec(mode ?? '')?.[1] ?? [])
}

/** Adds the services that join a namespace of some others, and so must be recreated with them. */
export function withSidecars(config: Config, services: readonly string[]): readonly string[] {
  const all = new Set(services)
  for (const owner of all)
    for (const [name, service] of Object.entries(config.services))
      if (ownersOf(service).includes(owner)) all.add(name)
  return [...all]
}

/** The settings that the commands may change. */
const changeable = [
  /^services\n[^\n]+\n(dns|labels\n(org\.midonet\.[^\n]+|traefik\.[^\n]+\.server\.port))$/,
  /^services\n[^\n]+\nnetworks\n[^\n]+\ndriver_opts\norg\.midonet\.observe$/,
  /^networks\n[^\n]+\ndriver(_opts)?$/,
  /^version$/,
]

/** Returns the path of a difference between two configurations that no command intends. */
export function findUnintended(
  a: unknown,
  b: unknown,
  path: readonly string[] = [],
): string | undefined {
  if (isDeepStrictEqual(a, b) || changeable.some((pattern) => pattern.test(path.join('\n'))))
    return undefined
  // Compose 1 sorts the lists of a service that an override mentions, and quotes their numbers.
  const sorted = (list: readonly unknown[]) =>
    [
      ...new Set(
        list.map((item) => (typeof item === 'object' ? JSON.stringify(item) : String(item))),
      ),
    ].sort()
  if (Array.isArray(a) && Array.isArray(b) && isDeepStrictEqual(sorted(a), sorted(b)))
    return undefined
  // Compose omits an empty mapping.
  const isMapping = (value: unknown) =>
    value === undefined || (typeof value === 'object' && !Array.isArray(value))
  if (!isMapping(a) || !isMapping(b)) return path.join('.')
  const left = fieldsOf(a)
  const right = fieldsOf(b)
  for (const key of Object.keys({ ...left, ...right })) {
    const found = findUnintended(left[key], right[key], [...path, key])
    if (found !== undefined) return found
  }
  return undefined
}
