/**
 * Options of Docker's built-in drivers, which users keep when they switch to `driver: midonet`. Each option
 * is applied, or rejected with an alternative. Ignoring a security option silently would leave a network
 * open.
 */

import { containerOptionNames, readBoolean } from '../../../names/option-names.ts'
import { parseIp, parseIpv6 } from '../../../packet/address.ts'
import { closest } from '../../../text/typing.ts'
import { gatewayModeKeys } from '../../../topology/host-access.ts'
import type { Network } from '../../../topology/model.ts'
import { everyAddress } from '../../../topology/published.ts'
import { sourceAddressKeys } from '../../../topology/source-address.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { readHostAddress } from '../ports/host-address.ts'

const docker = 'com.docker.network.'
const bridge = `${docker}bridge.`

/** The supported options that are stored with the network as given. */
export const dockerKeys = {
  mtu: `${docker}driver.mtu`,
  /** Whether inter-container communication is allowed. */
  icc: `${bridge}enable_icc`,
  binding: `${bridge}host_binding_ipv4`,
  source: sourceAddressKeys[4],
  source6: sourceAddressKeys[6],
  prefix: `${docker}container_iface_prefix`,
  /** The name of the same option in older Docker documentation. */
  legacyPrefix: `${docker}container_interface_prefix`,
} as const

/** The network settings that affect whether an option is valid. */
interface NetworkSettings {
  readonly internal: boolean
  readonly gatewayMode: 'virtual' | 'docker'
}

/** Returns the problem with a value and a remedy, or undefined if the value is supported. */
type Check = (value: string, network: NetworkSettings) => string | undefined

const checks: Readonly<Record<string, Check>> = {
  [dockerKeys.mtu]: () => undefined,
  [dockerKeys.icc]: notBoolean,
  [dockerKeys.binding]: checkBinding,
  [dockerKeys.source]: (value) =>
    parseIp(value) === undefined ? 'must be one IPv4 address of this host' : undefined,
  [dockerKeys.source6]: (value) =>
    parseIpv6(value) === undefined ? 'must be one IPv6 address of this host' : undefined,
  [dockerKeys.prefix]: checkPrefix,
  [dockerKeys.legacyPrefix]: checkPrefix,
  // Docker implements these options itself.
  [`${docker}advertise_addr_nmsgs`]: () => undefined,
  [`${docker}advertise_addr_ms`]: () => undefined,
  [`${bridge}name`]: unsupported('MidoNet creates no Linux bridge that could have this name'),
  [`${bridge}enable_ip_masquerade`]: only(
    true,
    'egress traffic is always masqueraded; use --internal to disable egress',
  ),
  [`${bridge}inhibit_ipv4`]: only(
    false,
    'the virtual router always has the gateway address; use --internal to disable egress',
  ),
  [`${bridge}default_bridge`]: only(
    false,
    "only a network of Docker's bridge driver can be the default",
  ),
  [gatewayModeKeys[4]]: checkGatewayMode,
  [gatewayModeKeys[6]]: checkGatewayMode,
  [`${bridge}trusted_host_interfaces`]: unsupported(
    'external clients can reach only published ports; publish ports with -p',
  ),
  [`${bridge}firewalld_zone`]: unsupported('MidoNet creates no Linux bridge to assign to a zone'),
  [`${docker}enable_ipv4`]: unsupported('use --ipv4'),
  [`${docker}enable_ipv6`]: unsupported('use --ipv6'),
  [`${docker}internal`]: unsupported('use --internal'),
  [`${docker}driver.overlay.vxlanid_list`]: unsupported('tunnel keys are assigned automatically'),
  // `checkEncrypted` needs the store. Like Docker's overlay driver, it treats any value as a request.
  encrypted: () => undefined,
  parent: unsupported(
    'attach a host interface to the virtual bridge with midonet ctl --bind-port PORT INTERFACE',
  ),
}

/**
 * Validates the options of a new network, except MidoNet's options, which are listed in `known`.
 * @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION`
 */
export function checkDockerOptions(
  given: Readonly<Record<string, unknown>>,
  network: NetworkSettings,
  known: readonly string[],
): void {
  for (const [key, value] of Object.entries(given)) {
    if (known.includes(key)) continue
    const check = Object.hasOwn(checks, key) ? checks[key] : undefined
    if (check === undefined) throw unknownOption(key, [...known, ...Object.values(dockerKeys)])
    const problem = check(String(value), network)
    if (problem === undefined) continue
    const what = `midonet: option ${key}=${String(value).slice(0, 80)}`
    throw new DriverError('INVALID_OPTION', `${what}: ${problem}`)
  }
}

/** The range of a network's MTU. */
export const mtuRange = { min: 576, max: 65_535 } as const

/** Returns whether a text is a valid MTU. */
export function isMtu(value: string): boolean {
  return /^\d{1,5}$/.test(value) && Number(value) >= mtuRange.min && Number(value) <= mtuRange.max
}

/** Returns whether a network keeps working with an option of Docker's bridge driver after it has moved to MidoNet. */
export function acceptsBridgeOption(key: string, value: string, internal = false): boolean {
  // MidoNet checks its own options when it creates the network.
  if (key.startsWith('org.midonet.')) return true
  if (key === dockerKeys.mtu) return isMtu(value)
  // Docker's bridge ignores this option, but MidoNet would demand encrypted tunnels.
  const check = Object.hasOwn(checks, key) && key !== 'encrypted' ? checks[key] : undefined
  return check !== undefined && check(value, { internal, gatewayMode: 'virtual' }) === undefined
}

/** Checks that all tunnels are encrypted if a new network asks for that. @throws DriverError */
export function checkEncrypted(
  reader: Reader,
  host: string,
  given: Readonly<Record<string, unknown>>,
): void {
  if (!Object.hasOwn(given, 'encrypted')) return
  const hosts = [host, ...reader.list('zoneMember').map((member) => member.host)]
  const clear = hosts.find((id) => reader.get('hostKey', id)?.mode !== 'on')
  if (clear === undefined) return
  const name = reader.get('host', clear)?.name ?? clear
  throw new DriverError(
    'INVALID_OPTION',
    `midonet: option encrypted: traffic from host ${name} is not encrypted; set MIDONET_ENCRYPT=on on all hosts`,
  )
}

/**
 * Validates the options of an endpoint, except MidoNet's options. They come from both Docker and the user.
 * @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION`
 */
export function checkDockerEndpointOptions(
  given: Readonly<Record<string, unknown>>,
  known: readonly string[],
): void {
  for (const key of Object.keys(given)) {
    if (known.includes(key)) continue
    if (Object.hasOwn(checks, key))
      throw new DriverError(
        'INVALID_OPTION',
        `midonet: option ${key} applies to networks; pass it to docker network create with -o`,
      )
    if (!key.startsWith(docker)) throw unknownOption(key, known)
  }
}

/** The endpoint option that names the container's interface, which Compose calls `interface_name`. */
export const interfaceNameKey = `${docker}endpoint.ifname`

/** Checks the name that an endpoint's options give its interface. `version` is that of Docker. @throws DriverError */
export function checkInterfaceName(
  given: Readonly<Record<string, unknown>>,
  version: string | undefined,
): void {
  const name = given[interfaceNameKey]
  if (name === undefined) return
  const refuse = (problem: string) =>
    new DriverError('INVALID_OPTION', `midonet: option ${interfaceNameKey}: ${problem}`)
  // An older Docker would ignore the name in the response to Join.
  if (version?.localeCompare('29.8', 'en', { numeric: true }) === -1)
    throw refuse(
      `Docker ${version} lets only its built-in drivers name an interface; upgrade to 29.8 or later, ` +
        `or set the prefix of the name with the network option ${dockerKeys.prefix}`,
    )
  if (typeof name !== 'string' || !/^(?!\.\.?$|lo$)[\w.@+-]{1,15}$/.test(name))
    throw refuse('must be 1 to 15 letters, digits or characters of _ . @ + -, and not lo')
}

/** Returns the error for an unknown option. It suggests a known option whose last part is similar. */
export function unknownOption(key: string, known: readonly string[]): DriverError {
  if (Object.values<string>(containerOptionNames).includes(key))
    return new DriverError(
      'UNKNOWN_OPTION',
      `midonet: unknown option ${key}; it is an option of a container's endpoint, so pass it with driver-opt`,
    )
  const lastLabel = (name: string) => name.toLowerCase().replace(/^.*\./, '')
  const label = closest(lastLabel(key), known.map(lastLabel))
  const suggestion = known.find((option) => lastLabel(option) === label)
  const list =
    known.length === 0
      ? 'no options are supported here'
      : `the supported options are ${known.join(', ')}`
  const hint = suggestion === undefined ? list : `did you mean ${suggestion}?`
  return new DriverError('UNKNOWN_OPTION', `midonet: unknown option ${key.slice(0, 80)}; ${hint}`)
}

/** Returns whether a network has `enable_icc=false`. */
export function isIsolated({ options }: Pick<Network, 'options'>): boolean {
  return readBoolean(options[dockerKeys.icc] ?? '') === false
}

/** Returns the default host address for published ports. */
export function bindingOf(network: Pick<Network, 'options'> | undefined): string {
  const value = network?.options[dockerKeys.binding]
  return value === undefined ? everyAddress : readHostAddress(value)
}

/** Returns the prefix of interface names in containers. */
export function interfacePrefixOf({ options }: Pick<Network, 'options'>): string {
  return options[dockerKeys.prefix] ?? options[dockerKeys.legacyPrefix] ?? 'eth'
}

function notBoolean(value: string): string | undefined {
  return readBoolean(value) === undefined ? 'must be true or false' : undefined
}

function unsupported(remedy: string): Check {
  return () => `${remedy}; remove this option`
}

function only(wanted: boolean, remedy: string): Check {
  const reject = unsupported(remedy)
  return (value, network) =>
    notBoolean(value) ?? (readBoolean(value) === wanted ? undefined : reject(value, network))
}

function checkBinding(value: string, { gatewayMode }: NetworkSettings): string | undefined {
  if (parseIp(value) === undefined && parseIpv6(value) === undefined)
    return 'must be an address of this host, such as 127.0.0.1'
  if (gatewayMode === 'virtual') return undefined
  return "with org.midonet.gateway=docker, Docker's gateway bridge publishes ports; set each address with -p"
}

/** Validates an interface prefix. Docker appends a number, and a name is limited to 15 characters. */
function checkPrefix(value: string): string | undefined {
  return /^[^\s/:%]{1,12}$/.test(value) ? undefined : 'must be 1 to 12 characters without / : %'
}

function checkGatewayMode(value: string, { internal }: NetworkSettings): string | undefined {
  if (value === 'nat') return undefined
  if (value === 'isolated') return internal ? undefined : 'needs --internal'
  return 'containers are reachable only through published ports; remove this option and publish ports with -p'
}
