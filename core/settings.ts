/**
 * The agent's settings. The environment overrides /etc/midonet/midonet.json, which overrides the defaults.
 * The descriptions also appear in `--help`, plugin.json and the manual; run `npm run docs` after a change.
 */

import { isIP } from 'node:net'
import { z } from 'zod'
import { readSmallFile } from '../files/input.ts'
import { isRemovedSetting } from '../migrations/settings.ts'
import { parseSocketAddress } from '../packet/socket-address.ts'
import { damagedLine, decodeText, TextError } from '../text/decode.ts'
import { parseJson } from '../text/json.ts'
import { closest, withoutInvisible } from '../text/typing.ts'
import { isDnsProxyAddress } from '../topology/policy/dns-proxy.ts'
import { EntryError } from '../topology/policy/entry.ts'
import { parseList } from '../topology/policy/list.ts'
import { errorMessage, hasCode } from '../values/error.ts'
import { isInnerSubnet, isUnderlay } from './host/underlay.ts'

const path = z.string().regex(/^\//, 'must be an absolute path')

/** An integer in a range. A string may separate the thousands with spaces. */
function integer(min: number, max: number) {
  const error = `must be a whole number from ${min} to ${max}`
  const read = (value: unknown) => {
    if (typeof value === 'boolean') return undefined
    return Number(typeof value === 'string' ? value.replaceAll(/\s(?=\d{3}(?!\d))/g, '') : value)
  }
  return z.preprocess(
    read,
    z.number({ error }).int({ error }).min(min, { error }).max(max, { error }),
  )
}

/** One of the given words, in any case. */
function choice<const T extends readonly [string, ...string[]]>(words: T) {
  const error = `must be ${words.slice(0, -1).join(', ')} or ${words.at(-1)}`
  const read = (value: unknown) => (typeof value === 'string' ? value.toLowerCase() : value)
  return z.preprocess(read, z.enum(words, { error }))
}

/** Up to three DNS servers, as a text or as an array. */
const dnsServers = z.preprocess(
  (value) => (Array.isArray(value) ? value : String(value).split(/[\s,]+/)),
  z
    .array(z.string({ error: 'must be a list of IP addresses' }))
    .refine(
      (all) => all.length <= 3 && all.every((address) => isIP(address) !== 0),
      'must be up to three IP addresses, such as 10.0.0.2,10.0.0.3',
    )
    .refine((all) => !all.some(isDnsProxyAddress), 'must name servers other than the proxy itself'),
)

/** An egress list, as a text or as an array. The result has canonical entries. */
const egressList = z.unknown().transform((value, context): readonly string[] => {
  try {
    return parseList([value].flat().join(' '), 'egress')
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    context.addIssue({ code: 'custom', message: `must be an egress list: ${error.message}` })
    return z.NEVER
  }
})

const schema = z.strictObject({
  store: z
    .string()
    .min(1)
    .default('leveldb:/var/lib/midonet/store')
    .describe(
      'URL of the topology store: `leveldb:DIR` for one host, or `etcd://h1:2379,h2:2379` for a cluster.',
    ),
  storeCa: path
    .optional()
    .describe('CA certificate file (PEM) that verifies etcd. Setting it enables TLS.'),
  storeCert: path.optional().describe('Client certificate file (PEM) for etcd.'),
  storeKey: path.optional().describe('Private key file (PEM) of the etcd client certificate.'),
  storeUser: z.string().optional().describe('User name for etcd authentication.'),
  storePassword: z.string().optional().describe('Password for etcd authentication.'),
  stateDir: path
    .default('/var/lib/midonet')
    .describe(
      'Directory for persistent state: the host ID, and the embedded store or the etcd replica.',
    ),
  runDir: path
    .default('/run/midonet')
    .describe(
      'Directory for runtime files, including `agent.pid` and the API socket `agent.sock`.',
    ),
  pluginSocket: path
    .default('/run/docker/plugins/midonet.sock')
    .describe('Socket on which Docker calls the driver. Its file name is the name of the driver.'),
  managedSocket: path
    .optional()
    .describe(
      'Second driver socket, which serves the tagged name of the managed plugin. Plugin only.',
    ),
  scope: choice(['global', 'local'])
    .default('global')
    .describe(
      'Scope of networks created with the tagged plugin name: `global` (Swarm) or `local` (one host).',
    ),
  dockerSocket: path
    .default('/var/run/docker.sock')
    .describe('Socket of the Docker Engine API, which the agent reads for reconciliation.'),
  groupAccess: choice(['on', 'off'])
    .default('on')
    .describe(
      "Whether the group of Docker's socket may use the commands without sudo: `on` or `off`.",
    ),
  dockerProxySocket: path
    .optional()
    .describe(
      'Root-only socket for a Docker API proxy that adds the ports of containers. Disabled if empty.',
    ),
  datapath: choice(['keep', 'auto', 'ovs', 'ebpf'])
    .default('ebpf')
    .describe(
      'Datapath: `ebpf`, `ovs` (Open vSwitch), `auto` (ovs if it loads) or `keep` (ovs if already in use).',
    ),
  underlay: z
    .string()
    .refine(isUnderlay, 'must be an address or a subnet such as 192.0.2.0/24')
    .optional()
    .describe(
      'Subnet between the hosts, or the address of this host on it. Enables the tunnels to other hosts.',
    ),
  encrypt: choice(['off', 'migrate', 'on'])
    .optional()
    .describe(
      'WireGuard between hosts: `on`, `migrate` or `off`. If empty, a new cluster encrypts.',
    ),
  endpoint: z
    .string()
    .refine(
      (text) => parseSocketAddress(text, 1) !== undefined,
      'must be an address with an optional port, such as 203.0.113.7:51872',
    )
    .optional()
    .describe(
      '`ADDRESS[:PORT]` at which other hosts reach the WireGuard port, if it is behind a port forward.',
    ),
  encryptSubnet: z
    .string()
    .refine(isInnerSubnet, 'must be an IPv4 subnet from /16 to /28, such as 198.19.128.0/20')
    .optional()
    .describe(
      'Unused subnet for the addresses inside WireGuard. If empty, that of the cluster or 198.19.128.0/20.',
    ),
  apiListen: z
    .string()
    .optional()
    .describe(
      '`HOST:PORT` on which to serve the API, console and metrics over TLS. Disabled if empty.',
    ),
  apiCertificate: path
    .default('/etc/midonet/api.crt')
    .describe('Certificate chain file (PEM) of the TLS API.'),
  apiKey: path.default('/etc/midonet/api.key').describe('Private key file (PEM) of the TLS API.'),
  apiTokens: path
    .default('/etc/midonet/tokens')
    .describe(
      'File of `read TOKEN` and `write TOKEN` lines for the TLS API. Root only; reloaded on SIGHUP.',
    ),
  bgpRoutes: integer(1, 100_000)
    .default(20_000)
    .describe(
      'Maximum number of prefixes that each router learns by BGP on this host (1 to 100000).',
    ),
  frrDir: path
    .optional()
    .describe(
      'Directory of the FRR daemons zebra, bgpd and bfdd, if they are not in a standard location.',
    ),
  vtepCa: path.optional().describe('CA certificate file (PEM) that verifies hardware VTEPs.'),
  vtepCert: path
    .optional()
    .describe('Certificate file (PEM) that the agent presents to hardware VTEPs.'),
  vtepKey: path.optional().describe('Private key file (PEM) of the VTEP certificate.'),
  physicalNetworks: z
    .string()
    .regex(
      /^([^\s:,]+:[^\s:,/]{1,15}(, *(?!$)|$))+$/,
      'must be a comma-separated list of NAME:INTERFACE',
    )
    .optional()
    .describe(
      'Interfaces of OpenStack flat and VLAN networks, such as `physnet1:eth1,physnet2:eth2`.',
    ),
  metadataServer: z
    .string()
    .refine(
      (text) => /^https?:\/\/[^/]+\/?$/.test(text) && URL.canParse(text),
      'must be a URL such as http://controller:8775',
    )
    .optional()
    .describe('URL of the Nova metadata service for the VMs on this host.'),
  metadataSecret: z.string().optional().describe('The `metadata_proxy_shared_secret` of Nova.'),
  metadataCa: z
    .string()
    .optional()
    .describe(
      'CA certificate file (PEM) for an `https` metadata service. Default: the public CAs.',
    ),
  dnsServers: dnsServers
    .optional()
    .describe(
      'Up to three servers that the DNS proxy asks. If empty, those of dockerd or of `/etc/resolv.conf`.',
    ),
  dnsForwarder: choice(['auto', 'on', 'off'])
    .default('auto')
    .describe(
      'DNS forwarder for bridge containers: `on`, `off` or `auto` (follows dockerd; off in the plugin).',
    ),
  defaultEgress: egressList
    .optional()
    .describe(
      'Egress list of the containers that have none of their own or of their network, such as `@NAME`.',
    ),
  flowLog: z
    .string()
    .refine((text) => /^(\/.+|journal)$/.test(text), 'must be an absolute path or journal')
    .optional()
    .describe(
      'File that receives a JSON line for each denied connection, or `journal` for the agent log.',
    ),
  flowLimit: integer(1000, 65_000)
    .optional()
    .describe(
      'Maximum number of kernel flows (1000 to 65000). If empty, 32500 for each GiB of memory.',
    ),
  connectionLimit: integer(1024, 4_194_304)
    .optional()
    .describe(
      'Size of the eBPF connection table (1024 to 4194304). If empty, 32768 for each GiB, up to 262144.',
    ),
  portConnectionLimit: integer(64, 4_194_304)
    .optional()
    .describe(
      'Hard limit on the connections of a port in each direction (64 to 4194304). If empty, ports share the table.',
    ),
})

/** The validated settings, with defaults filled in. Those of the limits depend on the host (host/capacity.ts). */
export type Settings = z.infer<typeof schema>

/** An invalid setting. The message names the variable and the expected value. */
export class SettingsError extends Error {
  override readonly name = 'SettingsError'
  readonly code = 'INVALID_SETTING'
}

type Environment = Readonly<Record<string, string | undefined>>

const settingsFile = '/etc/midonet/midonet.json'
const keys: readonly string[] = Object.keys(schema.shape)
/** Settings whose values are never printed and never trimmed. */
const secrets: readonly string[] = ['storePassword', 'storeUser', 'metadataSecret']

const unusedMetadataCa = {
  path: ['metadataCa'],
  message: 'must be empty unless metadataServer is an https URL',
}

function usesMetadataCa({ metadataCa, metadataServer = '' }: Settings): boolean {
  return metadataCa === undefined || metadataServer.startsWith('https:')
}

/** Reads all settings. @throws SettingsError */
export function readSettings(env: Environment, file = settingsFile): Settings {
  const values = { ...readFile(file), ...readEnvironment(env) }
  // The default store is inside the state directory, wherever that is.
  if (values.store === undefined && typeof values.stateDir === 'string')
    values.store = `leveldb:${values.stateDir}/store`
  const result = schema.refine(usesMetadataCa, unusedMetadataCa).safeParse(values)
  if (result.success) return result.data
  const issue = result.error.issues[0]
  const key = String(issue?.path[0])
  const value = `${JSON.stringify(values[key])}`.replace(/^(.{200}).+/s, '$1...')
  const given = secrets.includes(key) ? '' : `, not ${value}`
  throw new SettingsError(`setting ${key} (${variableOf(key)}): ${issue?.message}${given}`)
}

/** Returns a warning for each environment variable that looks like a misspelled setting. */
export function doubtfulVariables(env: Environment): readonly string[] {
  return Object.keys(env).flatMap((name) => {
    if (!name.startsWith('MIDONET_') || keyOf(name) !== undefined || isRemovedSetting(name))
      return []
    const suggestion = closest(name, keys.map(variableOf))
    return suggestion === undefined
      ? []
      : `${name} is not a known setting; did you mean ${suggestion}?`
  })
}

/** A setting as documented. `key` is its name in the settings file. */
type SettingRow = readonly [variable: string, description: string, value: string, key: string]

/** Returns every setting with its default value, for help texts and the configuration reference. */
export function describeSettings(): readonly SettingRow[] {
  const defaults: Record<string, unknown> = schema.parse({})
  return Object.entries(schema.shape).map(([key, field]) => [
    variableOf(key),
    field.description ?? '',
    String(defaults[key] ?? 'empty'),
    key,
  ])
}

function variableOf(key: string): string {
  return `MIDONET_${key.replace(/[A-Z]/g, (letter) => `_${letter}`).toUpperCase()}`
}

/** Returns the key for a name. `flowLimit`, `flow_limit` and `MIDONET_FLOW_LIMIT` are equivalent. */
function keyOf(name: string): string | undefined {
  const bare = (text: string) => text.toLowerCase().replaceAll(/[_\s-]/g, '')
  const wanted = bare(name).replace(/^midonet/, '')
  return keys.find((key) => bare(key) === wanted)
}

/** Returns the values by key. An empty variable counts as unset. */
function readEnvironment(env: Environment): Record<string, unknown> {
  const values: Record<string, unknown> = {}
  for (const [name, text] of Object.entries(env)) {
    const key = name.startsWith('MIDONET_') ? keyOf(name) : undefined
    if (key === undefined || text === undefined || text === '') continue
    // The canonical spelling takes precedence over variants.
    if (values[key] === undefined || name === variableOf(key)) values[key] = clean(key, text)
  }
  return values
}

function readFile(file: string): Record<string, unknown> {
  const object = parseFile(file)
  const values: Record<string, unknown> = {}
  const seen = new Set<string>()
  for (const [name, value] of Object.entries(object)) {
    if (isRemovedSetting(name)) continue
    const key = keyOf(name)
    if (key === undefined) {
      const suggestion = closest(name, keys)
      const hint =
        suggestion === undefined ? 'see midonet agent --help' : `did you mean ${suggestion}?`
      throw new SettingsError(`${file}: unknown setting ${name}; ${hint}`)
    }
    if (seen.has(key)) throw new SettingsError(`${file}: ${key} is set twice; remove one entry`)
    seen.add(key)
    if (value !== null && value !== '') values[key] = clean(key, value)
  }
  return values
}

function parseFile(file: string): object {
  const text = readText(file)
  if (text === undefined || text.trim() === '') return {}
  const damaged = damagedLine(text)
  if (damaged !== undefined)
    throw new SettingsError(`${file}: line ${damaged} is not UTF-8; save the file as UTF-8`)
  let value: unknown
  try {
    value = parseJson(text, { lenient: true })
  } catch (error) {
    if (!(error instanceof TextError)) throw error
    const form = 'expected a JSON object such as { "flowLimit": 20000 }'
    throw new SettingsError(`${file}: ${error.message}; ${form}`, { cause: error })
  }
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) return value
  throw new SettingsError(`${file} is not a JSON object such as { "flowLimit": 20000 }`)
}

function readText(file: string): string | undefined {
  try {
    return decodeText(readSmallFile(file))
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    const remedy = hasCode(error, 'EACCES') ? 'permission denied; try sudo' : errorMessage(error)
    throw new SettingsError(`${file} cannot be read: ${remedy}`, { cause: error })
  }
}

/** Removes the whitespace and invisible characters that copy and paste adds. Secrets are left unchanged. */
function clean(key: string, value: unknown): unknown {
  if (typeof value !== 'string' || secrets.includes(key)) return value
  return withoutInvisible(value).trim()
}
