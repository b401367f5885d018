/** The agent's settings: each from the environment, else /etc/midonet/midonet.json, else its default. */
import { readFileSync } from 'node:fs'
import { z } from 'zod'
import { damagedLine, decodeText, TextError } from '../text/decode.ts'
import { parseJson } from '../text/json.ts'
import { closest, withoutInvisible } from '../text/typing.ts'
import { isUnderlay } from './host/underlay.ts'

const path = z.string().regex(/^\//, 'must be an absolute path')

/** A whole number; in texts blanks may part the thousands. */
function whole(min: number, max: number) {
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

/** One of some words, in whatever letters. */
function choice<const T extends readonly [string, ...string[]]>(words: T) {
  const error = `must be ${words.slice(0, -1).join(', ')} or ${words.at(-1)}`
  const read = (value: unknown) => (typeof value === 'string' ? value.toLowerCase() : value)
  return z.preprocess(read, z.enum(words, { error }))
}

const schema = z.strictObject({
  store: z
    .string()
    .min(1)
    .default('leveldb:/var/lib/midonet/store')
    .describe(
      'MIDONET_STORE: where the topology is: leveldb:<dir>, one host; etcd://h1:2379,h2:2379 many',
    ),
  storeCa: path
    .optional()
    .describe('MIDONET_STORE_CA: PEM file of the authority that etcd is trusted by; makes it TLS'),
  storeCert: path.optional().describe('MIDONET_STORE_CERT: PEM file of our certificate for etcd'),
  storeKey: path.optional().describe('MIDONET_STORE_KEY: PEM file of its key'),
  storeUser: z.string().optional().describe('MIDONET_STORE_USER: user name at etcd'),
  storePassword: z.string().optional().describe('MIDONET_STORE_PASSWORD: its password'),
  stateDir: path
    .default('/var/lib/midonet')
    .describe('MIDONET_STATE_DIR: what must outlive the agent: host id and embedded store'),
  runDir: path
    .default('/run/midonet')
    .describe('MIDONET_RUN_DIR: agent.pid and agent.sock, the API of `midonet status`'),
  pluginSocket: path
    .default('/run/docker/plugins/midonet.sock')
    .describe(
      'MIDONET_PLUGIN_SOCKET: where Docker looks for the driver; the file names the driver',
    ),
  managedSocket: path
    .optional()
    .describe(
      "MIDONET_MANAGED_SOCKET: the managed plugin's own socket, open besides the other; only in a managed plugin",
    ),
  scope: choice(['global', 'local'])
    .default('global')
    .describe(
      "MIDONET_SCOPE: whose networks the managed socket makes: global, Swarm's; local, of one host without Swarm",
    ),
  dockerSocket: path
    .default('/var/run/docker.sock')
    .describe('MIDONET_DOCKER_SOCKET: Docker Engine API, read to reconcile'),
  datapath: choice(['keep', 'auto', 'ovs', 'ebpf'])
    .default('ebpf')
    .describe(
      'MIDONET_DATAPATH: ebpf; ovs (Open vSwitch); auto (ovs if it loads); keep (ovs if already in use, else ebpf)',
    ),
  fastPath: choice(['off', 'on'])
    .default('off')
    .describe(
      'MIDONET_FAST_PATH: on: containers reach the outside past the host’s stack while no firewall needs to see them',
    ),
  underlay: z
    .string()
    .refine(isUnderlay, 'must be an address, or a network such as 192.0.2.0/24')
    .optional()
    .describe(
      'MIDONET_UNDERLAY: the network between hosts, or this host’s address there; joins zone `default`',
    ),
  apiListen: z
    .string()
    .optional()
    .describe('MIDONET_API_LISTEN: host:port for the API over TLS with tokens; off when empty'),
  apiCertificate: path
    .default('/etc/midonet/api.crt')
    .describe('MIDONET_API_CERTIFICATE: its certificate chain, PEM'),
  apiKey: path.default('/etc/midonet/api.key').describe('MIDONET_API_KEY: its private key, PEM'),
  apiTokens: path
    .default('/etc/midonet/tokens')
    .describe(
      'MIDONET_API_TOKENS: lines `read TOKEN` or `write TOKEN`, readable for root only; SIGHUP reads them again',
    ),
  bgpRoutes: whole(1, 100_000)
    .default(20_000)
    .describe(
      'MIDONET_BGP_ROUTES: destinations that each router may learn on this host; more are left out',
    ),
  frrDir: path
    .optional()
    .describe("MIDONET_FRR_DIR: where FRR's zebra, bgpd and bfdd are, if in no usual place"),
  vtepCa: path
    .optional()
    .describe('MIDONET_VTEP_CA: PEM file of the authority that hardware switches are trusted by'),
  vtepCert: path
    .optional()
    .describe('MIDONET_VTEP_CERT: PEM file of our certificate for hardware switches'),
  vtepKey: path.optional().describe('MIDONET_VTEP_KEY: PEM file of its key'),
  physicalNetworks: z
    .string()
    .regex(
      /^([^\s:,]+:[^\s:,/]{1,15}(, *(?!$)|$))+$/,
      'must be NAME:INTERFACE, several with commas',
    )
    .optional()
    .describe(
      "MIDONET_PHYSICAL_NETWORKS: interfaces for OpenStack's flat and VLAN networks: physnet1:eth1,…",
    ),
  metadataServer: z
    .string()
    .refine(
      (text) => /^https?:\/\/[^/]+\/?$/.test(text) && URL.canParse(text),
      'must be such as http://controller:8775',
    )
    .optional()
    .describe("MIDONET_METADATA_SERVER: nova's metadata service, for the machines of this host"),
  metadataSecret: z
    .string()
    .optional()
    .describe("MIDONET_METADATA_SECRET: nova's metadata_proxy_shared_secret"),
  flowLog: z
    .string()
    .refine((text) => /^(\/.+|journal)$/.test(text), 'must be an absolute path, or journal')
    .optional()
    .describe(
      'MIDONET_FLOW_LOG: file for a line of JSON about each conversation that is refused; journal prints them',
    ),
  flowLimit: whole(1000, 65_000)
    .default(65_000)
    .describe('MIDONET_FLOW_LIMIT: flows kept in the kernel; beyond it the longest idle go'),
  connectionLimit: whole(1024, 4_194_304)
    .default(262_144)
    .describe(
      'MIDONET_CONNECTION_LIMIT: connections that the ebpf datapath keeps (NAT takes two); then the longest idle go',
    ),
  portConnectionLimit: whole(64, 4_194_304)
    .default(65_536)
    .describe(
      'MIDONET_PORT_CONNECTION_LIMIT: of them the open ones of one container’s port; further ones are refused',
    ),
})

export type Settings = z.infer<typeof schema>

/** A setting is wrong; the message names the variable and what it must be. */
export class SettingsError extends Error {
  override readonly name = 'SettingsError'
  readonly code = 'INVALID_SETTING'
}

type Environment = Readonly<Record<string, string | undefined>>

const settingsFile = '/etc/midonet/midonet.json'
const keys: readonly string[] = Object.keys(schema.shape)
/** Values that nobody may see, and that are taken to the letter. */
const secrets: readonly string[] = ['storePassword', 'storeUser', 'metadataSecret']

/** Reads all settings. @throws SettingsError */
export function readSettings(env: Environment, file = settingsFile): Settings {
  const values = { ...readFile(file), ...readEnvironment(env) }
  // A state directory of its own takes the store along.
  if (values.store === undefined && typeof values.stateDir === 'string')
    values.store = `leveldb:${values.stateDir}/store`
  const result = schema.safeParse(values)
  if (result.success) return result.data
  const issue = result.error.issues[0]
  const key = String(issue?.path[0])
  const given = secrets.includes(key) ? '' : `, not ${JSON.stringify(values[key])}`
  throw new SettingsError(`setting ${key} (${variableOf(key)}): ${issue?.message}${given}`)
}

/** Variables that look like a setting's but are none, as sentences. */
export function doubtfulVariables(env: Environment): readonly string[] {
  return Object.keys(env).flatMap((name) => {
    if (!name.startsWith('MIDONET_') || keyOf(name) !== undefined) return []
    const meant = closest(name, keys.map(variableOf))
    return meant === undefined ? [] : `${name} is no setting; did you mean ${meant}?`
  })
}

/** Every setting as `[variable, meaning, default]`, for help texts. */
export function describeSettings(): readonly (readonly [string, string, string])[] {
  const defaults: Record<string, unknown> = schema.parse({})
  return Object.entries(schema.shape).map(([key, field]) => [
    variableOf(key),
    (field.description ?? '').replace(/^\w+: /, ''),
    String(defaults[key] ?? 'empty'),
  ])
}

function variableOf(key: string): string {
  return `MIDONET_${key.replace(/[A-Z]/g, (letter) => `_${letter}`).toUpperCase()}`
}

/** The setting that a name means: `flowLimit`, `flow_limit` and `MIDONET_FLOW_LIMIT` are one. */
function keyOf(name: string): string | undefined {
  const bare = (text: string) => text.toLowerCase().replaceAll(/[_\s-]/g, '')
  const wanted = bare(name).replace(/^midonet/, '')
  return keys.find((key) => bare(key) === wanted)
}

/** Values by key. Empty ones are as if they were not there. */
function readEnvironment(env: Environment): Record<string, unknown> {
  const values: Record<string, unknown> = {}
  for (const [name, text] of Object.entries(env)) {
    const key = name.startsWith('MIDONET_') ? keyOf(name) : undefined
    if (key === undefined || text === undefined || text === '') continue
    // One that is spelled as it should be goes before others.
    if (values[key] === undefined || name === variableOf(key)) values[key] = clean(key, text)
  }
  return values
}

function readFile(file: string): Record<string, unknown> {
  const object = parseFile(file)
  const values: Record<string, unknown> = {}
  const seen = new Set<string>()
  for (const [name, value] of Object.entries(object)) {
    const key = keyOf(name)
    if (key === undefined) {
      const meant = closest(name, keys)
      const hint = meant === undefined ? 'midonet --help lists them' : `did you mean ${meant}?`
      throw new SettingsError(`${file}: there is no setting ${name}; ${hint}`)
    }
    if (seen.has(key)) throw new SettingsError(`${file}: ${key} stands there twice; take one away`)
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
    const form = 'it is not a JSON object of settings such as { "flowLimit": 20000 }'
    throw new SettingsError(`${file}: ${error.message}: ${form}`, { cause: error })
  }
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) return value
  throw new SettingsError(`${file} is not a JSON object of settings: { "flowLimit": 20000 }`)
}

function readText(file: string): string | undefined {
  try {
    return decodeText(readFileSync(file))
  } catch (error) {
    const code = error instanceof Error && 'code' in error ? error.code : undefined
    if (code === 'ENOENT') return undefined
    const remedy = code === 'EACCES' ? 'only root can; try sudo' : String(error)
    throw new SettingsError(`${file} cannot be read: ${remedy}`, { cause: error })
  }
}

/** Without what was copied along; secrets are taken to the letter. */
function clean(key: string, value: unknown): unknown {
  if (typeof value !== 'string' || secrets.includes(key)) return value
  return withoutInvisible(value).trim()
}
