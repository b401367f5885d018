/**
 * CNI results in the formats of all specification versions. The internal format is that of version 1.1.
 *
 *   0.1, 0.2   ip4 and ip6, one address each, with the routes of the family
 *   0.3, 0.4   interfaces, ips with "version", routes
 *   1.0        no "version"
 *   1.1        interfaces have an mtu; routes have mtu, advmss, priority, table, scope
 */

/** The supported versions of the CNI specification, oldest first. */
export const versions = ['0.1.0', '0.2.0', '0.3.0', '0.3.1', '0.4.0', '1.0.0', '1.1.0'] as const
/** A supported version of the CNI specification. */
export type Version = (typeof versions)[number]
/** The newest supported version. */
export const newest: Version = '1.1.0'

/** An entry of a result's `ips`. */
export interface Ip {
  readonly interface?: number
  readonly address: string
  readonly gateway?: string
}

/** An entry of a result's `routes`. */
export interface Route {
  readonly dst: string
  readonly gw?: string
  readonly [metric: string]: string | number | undefined
}

/** A CNI result in the format of version 1.1. */
export interface Result {
  readonly interfaces: readonly Readonly<Record<string, unknown>>[]
  readonly ips: readonly Ip[]
  readonly routes: readonly Route[]
  readonly dns?: Readonly<Record<string, unknown>> | undefined
}

/** Returns true if `version` is `than` or newer. */
export function isAtLeast(version: string, than: Version): boolean {
  const order: readonly string[] = versions
  return order.indexOf(version) >= order.indexOf(than)
}

/** Returns true if the value is a supported version. */
export function isVersion(text: unknown): text is Version {
  return versions.some((version) => version === text)
}

/** Converts a result to the format of a version. */
export function writeResult(result: Result, version: Version): object {
  const { interfaces, ips, routes, dns = {} } = result
  if (!isAtLeast(version, '0.3.0')) {
    const ipv4 = family(result, (address) => !address.includes(':'))
    const ipv6 = family(result, (address) => address.includes(':'))
    return { cniVersion: version, ...(ipv4 && { ip4: ipv4 }), ...(ipv6 && { ip6: ipv6 }), dns }
  }
  const isNew = isAtLeast(version, '1.1.0')
  return {
    cniVersion: version,
    interfaces: interfaces.map(({ mtu, ...rest }) => (isNew ? { ...rest, mtu } : rest)),
    ips: ips.map((ip) =>
      isAtLeast(version, '1.0.0') ? ip : { version: ip.address.includes(':') ? '6' : '4', ...ip },
    ),
    routes: isNew ? routes : routes.map(bare),
    dns,
  }
}

function bare({ dst, gw }: Route): object {
  return { dst, ...(gw !== undefined && { gw }) }
}

function family({ ips, routes }: Result, isOf: (address: string) => boolean): object | undefined {
  const ip = ips.find(({ address }) => isOf(address))
  if (ip === undefined) return undefined
  return {
    ip: ip.address,
    ...(ip.gateway !== undefined && { gateway: ip.gateway }),
    routes: routes.filter(({ dst }) => isOf(dst)).map(bare),
  }
}

/** Reads a result of any version and skips malformed entries. Returns undefined if the value is not an object. */
export function readResult(value: unknown): Result | undefined {
  if (!isRecord(value)) return undefined
  const dns = isRecord(value.dns) ? { dns: value.dns } : {}
  if ('ip4' in value || 'ip6' in value) {
    const parts = [value.ip4, value.ip6].filter(isRecord)
    return {
      interfaces: [],
      ips: parts.flatMap(({ ip, gateway }) => readIp({ address: ip, gateway })),
      routes: parts.flatMap(({ routes }) => listOf(routes).flatMap(readRoute)),
      ...dns,
    }
  }
  return {
    interfaces: listOf(value.interfaces).filter(isRecord),
    ips: listOf(value.ips).flatMap(readIp),
    routes: listOf(value.routes).flatMap(readRoute),
    ...dns,
  }
}

function readIp(value: unknown): readonly Ip[] {
  if (!isRecord(value) || typeof value.address !== 'string') return []
  const { address, gateway, interface: at } = value
  return [
    {
      address,
      ...(typeof at === 'number' && { interface: at }),
      ...(typeof gateway === 'string' && gateway !== '' && { gateway }),
    },
  ]
}

function readRoute(value: unknown): readonly Route[] {
  if (!isRecord(value) || typeof value.dst !== 'string') return []
  const { dst, gw } = value
  const metrics = ['mtu', 'advmss', 'priority', 'table', 'scope'].flatMap((key) => {
    const metric = value[key]
    return typeof metric === 'number' ? [[key, metric] as const] : []
  })
  const isGiven = typeof gw === 'string' && gw !== ''
  return [{ dst, ...(isGiven && { gw }), ...Object.fromEntries(metrics) }]
}

function listOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : []
}

/** Returns true if the value is a JSON object and not an array. */
export function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
