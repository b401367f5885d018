/** Schemas of the requests from `midonet-cni` and of the CNI network configuration. */

import { z } from 'zod'
import { readBoolean } from '../../names/option-names.ts'
import { parseMac } from '../../packet/address.ts'
import { burstKbMin } from '../../topology/limits.ts'
import { type Direction, EntryError } from '../../topology/policy/entry.ts'
import { type Policy, parseList } from '../../topology/policy/list.ts'
import {
  cidr6Schema,
  cidrSchema,
  eitherCidrSchema,
  eitherIpSchema,
  hostNameSchema,
  interfaceSchema,
  nameSchema,
} from '../../topology/schema/field.ts'
import { DriverError } from '../error.ts'
import { type Rate, type Rates, readRate } from '../model/endpoint/rate.ts'
import { groupsKey, readAllowedAddresses } from '../model/options/options.ts'
import { readPolicy } from '../model/policy/options.ts'
import { CniError } from './error.ts'

/** Kubernetes has no setting for the burst, so its runtimes send the largest 32-bit number. */
const unsetBurstBits = 2 ** 31 - 1

const text = z.string().max(4096)
const container = z.string().regex(/^[0-9A-Za-z][0-9A-Za-z_.-]{0,254}$/, 'must be a container id')
const routeSchema = z.object({
  dst: eitherCidrSchema,
  gw: eitherIpSchema.optional(),
  mtu: z.int().min(68).max(65_535).optional(),
  advmss: z.int().min(1).max(65_535).optional(),
  priority: z.int().min(0).max(4_294_967_295).optional(),
  table: z.int().min(1).max(4_294_967_295).optional(),
  scope: z.int().min(0).max(255).optional(),
})
const routes = z.array(routeSchema).max(256)
const ips = z.array(z.object({ address: eitherCidrSchema, gateway: eitherIpSchema.optional() }))
const attachment = fromGo(z.object({ containerID: container, ifname: interfaceSchema }))
const namesMax = 32
const names = z.array(hostNameSchema).min(1).max(namesMax, `must be at most ${namesMax} names`)

const options = z.record(z.string(), z.string())
const podmanSchema = z.object({
  name: text,
  labels: options,
  /** Absent if the image could not be found, so that each label may be the image's. */
  imageLabels: options.optional(),
  networks: z
    .array(z.object({ name: text, isMidonet: z.boolean(), options, defaults: options }))
    .max(256),
})

const requestSchema = z.object({
  command: z.enum(['ADD', 'DEL', 'CHECK', 'GC', 'STATUS']),
  network: z.string().regex(/^[0-9A-Za-z][0-9A-Za-z_.-]{0,254}$/, 'must be a network name'),
  container: container.optional(),
  ifname: interfaceSchema.optional(),
  netns: z
    .object({
      path: text,
      pid: z.int().min(0),
      fd: z.int().min(0),
      device: z.number(),
      inode: z.number(),
    })
    .optional(),
  /** CNI_ARGS: `KEY=VALUE;…`. */
  args: text.default(''),
  config: z.record(z.string().max(256), z.unknown()),
  /** The runtime has already bound the host ports, as Podman does with netavark. */
  holdsPorts: z.boolean().optional(),
  /** The names under which the containers of the network resolve this one. Only netavark sends them. */
  names: names.optional(),
  /** The names of a container on a network without name resolution. Policies can use the valid ones. */
  peerNames: z.array(z.unknown()).max(4096).optional(),
  /** The container in Podman's database. Its lists and groups replace those of `config`. */
  podman: podmanSchema.optional(),
  /** STATUS validates a new network, whose security groups must exist and whose policy must be enforceable. */
  checksGroups: z.boolean().optional(),
  /** The result of a third-party IPAM plugin. */
  ipam: z.object({ ips: ips.max(16), routes: routes.default([]) }).optional(),
  /** The result of ADD, for CHECK. */
  previous: z
    .object({
      interfaces: z
        .array(z.object({ name: text, mac: text.optional(), sandbox: text.optional() }))
        .max(256)
        .default([]),
      ips: z.array(z.object({ address: eitherCidrSchema, interface: z.int().optional() })).max(256),
      routes: z.array(z.object({ dst: eitherCidrSchema })).max(256),
    })
    .optional(),
  /** The attachments that are still valid, for GC. */
  attachments: z.array(attachment).max(100_000).optional(),
})

/** A request from `midonet-cni`. */
export type CniRequest = z.infer<typeof requestSchema>
/** The labels and all networks of a Podman container. */
export type PodmanContainer = z.infer<typeof podmanSchema>
/** A route in the format of the CNI specification. */
export type CniRoute = z.infer<typeof routeSchema>

/** Parses a request. @throws CniError code `invalidConfig`, which names the field */
export function readCniRequest(body: unknown): CniRequest {
  return read(requestSchema, body, '')
}

const mac = z.string().refine((value) => parseMac(value) !== undefined, 'must be a MAC address')
const groups = z
  .union([z.array(z.string()), z.string().transform(namesIn)])
  .pipe(z.array(nameSchema).max(16))
const allowedAddresses = z
  .union([z.array(z.string()), z.string()])
  .transform(asOption((key, given) => readAllowedAddresses(key, [given].flat().join())))
const list = (direction: Direction) =>
  z
    .union([z.array(z.string()), z.string()], 'must be a string or a list of strings')
    .transform(asOption((_, given) => parseList([given].flat().join(' '), direction)))
const flag = z.preprocess(
  (given) => (typeof given === 'string' ? (readBoolean(given) ?? given) : given),
  z.boolean('must be true or false'),
)
/** A number is in bits per second, as for the `bandwidth` plugin. */
const rate = z
  .union([z.number().transform((bits) => (bits === 0 ? '0' : `${bits}bit`)), z.string()])
  .transform(asOption(readRate))
const burst = z.number().min(0)
const bandwidth = fromGo(
  z
    .strictObject({ ingressRate: rate, ingressBurst: burst, egressRate: rate, egressBurst: burst })
    .partial(),
)
const portMapping = fromGo(
  z.object({
    hostPort: z.int().min(0).max(65_535),
    containerPort: z.int().min(1).max(65_535),
    protocol: z
      .string()
      .transform((value) => value.toLowerCase() || 'tcp')
      .pipe(z.enum(['tcp', 'udp', 'sctp']))
      .default('tcp'),
    hostIP: z.string().max(45).optional(),
  }),
)

/** The addressing keys. They may also appear under `ipam` if the IPAM type is `midonet`. */
const addressKeys = {
  subnet: cidrSchema.optional(),
  gateway: cidrSchema.or(eitherIpSchema).optional(),
  range: cidrSchema.optional(),
  subnet6: cidr6Schema.optional(),
  gateway6: eitherIpSchema.optional(),
  space: z
    .string()
    .regex(/^[0-9A-Za-z][0-9A-Za-z._-]{0,62}$/, 'must be a name of letters and digits')
    .optional(),
  routes: routes.default([]),
}
/** The per-container values that runtimes pass, by supported capability. */
const capabilityKeys = {
  portMappings: z.array(portMapping).max(4096).nullish(),
  bandwidth: bandwidth.nullish(),
  mac: mac.optional(),
  ips: z.array(z.string().max(64)).max(16).nullish(),
  /** Podman's aliases by network name. */
  aliases: z
    .record(
      z.string(),
      z
        .array(hostNameSchema)
        .max(namesMax - 1)
        .nullable(),
    )
    .nullish(),
}
const configSchema = z.object({
  ...addressKeys,
  bridge: z.string().max(192).optional(),
  router: nameSchema.optional(),
  provider: nameSchema.optional(),
  mtu: z.int().min(576).max(65_535).optional(),
  internal: z.boolean().default(false),
  isDefaultGateway: z.boolean().default(true),
  securityGroups: groups.default([]),
  allowedAddresses: allowedAddresses.optional(),
  ingress: list('ingress').optional(),
  egress: list('egress').optional(),
  observe: flag.optional(),
  /** `midonet-cni` returns this key to the runtime. */
  dns: z.unknown().optional(),
  ingressRate: rate.optional(),
  egressRate: rate.optional(),
  /** Only `true` is accepted, because egress is always masqueraded unless the network is internal. */
  ipMasq: z.literal(true).optional(),
  runtimeConfig: z.preprocess((given) => given ?? {}, fromGo(z.object(capabilityKeys))).default({}),
  args: z.record(z.string(), z.unknown()).nullish(),
})

/** A parsed network configuration. */
export type CniConfig = z.infer<typeof configSchema>

/** Keys that any configuration may have. They are not validated here. */
const commonKeys = new Set([
  'cniVersion',
  'cniVersions',
  'name',
  'type',
  'ipam',
  'capabilities',
  'prevResult',
  'disableCheck',
  'disableGC',
  'loadOnlyInlinedPlugins',
  'agentSocket',
])

/**
 * Parses a network configuration.
 * @throws CniError code `unsupportedField` for an unknown key, `invalidConfig` for an invalid value
 */
export function readCniConfig(config: Readonly<Record<string, unknown>>): CniConfig {
  rejectUnknown(
    config,
    (key) => key in configSchema.shape || commonKeys.has(key) || isForeignKey(key),
  )
  // A runtime sends only the capabilities that the configuration declares, so the user relies on each.
  if (isRecord(config.runtimeConfig))
    rejectUnknown(
      foldKeys(config.runtimeConfig, capabilityKeys),
      (key) => key in capabilityKeys || isForeignKey(key),
      'runtimeConfig.',
      (key) => `; remove "${key}" from capabilities`,
    )
  if (config.ipMasq === false)
    throw new CniError('unsupportedField', 'unsupported field ipMasq: false; use "internal": true')
  const { ipam } = config
  const usesBuiltInIpam = isRecord(ipam) && (ipam.type ?? 'midonet') === 'midonet'
  if (!usesBuiltInIpam) return read(configSchema, config, '')
  const { type: _, ...own } = ipam
  rejectUnknown(own, (key) => key in addressKeys, 'ipam.')
  return read(configSchema, { ...config, ...own }, '')
}

function isForeignKey(key: string): boolean {
  return /[./]|^_/.test(key)
}

function rejectUnknown(
  values: Readonly<Record<string, unknown>>,
  isKnown: (key: string) => boolean,
  prefix = '',
  remedy: (key: string) => string = () => '',
): void {
  const key = Object.keys(values).find((key) => !isKnown(key))
  if (key === undefined) return
  const what = `${prefix}${key.slice(0, 80)}: ${JSON.stringify(values[key])?.slice(0, 200)}`
  throw new CniError('unsupportedField', `unsupported field ${what}${remedy(key.slice(0, 80))}`)
}

/** The network information of a Mesos task, and the values that other runtimes pass in `args.cni` and CNI_ARGS. */
const mesosSchema = z.object({
  network_info: z.object({
    ip_addresses: z.array(z.object({ ip_address: z.string().optional() })).default([]),
    // Mesos omits an empty list but keeps the enclosing object.
    labels: z
      .object({
        labels: z.array(z.object({ key: z.string(), value: z.string().optional() })).default([]),
      })
      .optional(),
    port_mappings: z
      .array(
        z.object({
          host_port: z.int().min(0).max(65_535),
          container_port: z.int().min(1).max(65_535),
          protocol: z.string().default('tcp'),
        }),
      )
      .max(4096)
      .default([]),
  }),
})
const argsSchema = fromGo(
  z.object({ ips: z.array(z.string()).max(16).optional(), mac: mac.optional() }),
)

/** The settings that the runtime requests for a container. */
export interface RequestedSettings {
  /** The requested addresses, with or without a prefix length. */
  readonly ips: readonly string[]
  readonly mac: string | undefined
  readonly securityGroups: readonly string[]
  readonly allowedAddresses: readonly string[] | undefined
  readonly rates: Rates
  /** The configured policy, with the task's own keys applied. */
  readonly policy: Policy
  /** The names by which policies can refer to the container. */
  readonly names: readonly string[]
  readonly portMappings: readonly z.infer<typeof portMapping>[]
}

/** Merges the container settings from `runtimeConfig`, `args` and CNI_ARGS. @throws CniError */
export function readRequestedSettings(config: CniConfig, request: CniRequest): RequestedSettings {
  const variables = readVariables(request.args)
  const own = read(argsSchema, config.args?.cni ?? {}, 'args.cni.')
  const given = config.args?.['org.apache.mesos']
  const mesos =
    given === undefined
      ? undefined
      : read(mesosSchema, given, 'args.org.apache.mesos.').network_info
  const labels = mesos?.labels?.labels ?? []
  const label = labels.find(({ key }) => key === groupsKey)
  const variable = variables.get('IP')
  const ipLists = [
    config.runtimeConfig.ips ?? [],
    own.ips ?? [],
    (mesos?.ip_addresses ?? []).flatMap((requested) => requested.ip_address ?? []),
    variable === undefined ? [] : variable.split(','),
  ]
  const ports = (mesos?.port_mappings ?? []).map(({ host_port, container_port, protocol }) => ({
    hostPort: host_port,
    containerPort: container_port,
    protocol,
  }))
  return {
    ips: ipLists.find((list) => list.length > 0) ?? [],
    mac: (config.runtimeConfig.mac ?? own.mac ?? variables.get('MAC'))?.toLowerCase(),
    securityGroups: label?.value === undefined ? config.securityGroups : namesIn(label.value),
    allowedAddresses: config.allowedAddresses,
    rates: ratesOf(config),
    policy: policyOf(config, labels),
    names: request.names ?? peerNamesOf(config, request, variables),
    portMappings: [
      ...(config.runtimeConfig.portMappings ?? []),
      ...read(z.array(portMapping), ports, 'port_mappings.'),
    ],
  }
}

/** Returns the configured policy, in which each of a task's labels replaces its key. @throws DriverError */
export function policyOf(
  { ingress, egress, observe }: CniConfig,
  labels: readonly { readonly key: string; readonly value?: string | undefined }[] = [],
): Policy {
  const own = readPolicy(Object.fromEntries(labels.map(({ key, value = '' }) => [key, value])))
  return {
    ingress: own.ingress ?? ingress,
    egress: own.egress ?? egress,
    observes: own.observes ?? observe,
  }
}

/** Returns the names that a runtime passes for its own purposes. An invalid one must not fail the container. */
function peerNamesOf(
  { runtimeConfig }: CniConfig,
  { network, peerNames = [] }: CniRequest,
  variables: ReadonlyMap<string, string>,
): readonly string[] {
  const [pod, job, group] = ['K8S_POD_NAME', 'NOMAD_JOB_ID', 'NOMAD_GROUP_NAME'].map((key) =>
    variables.get(key),
  )
  // Equal names in different namespaces must not be the same peer. Podman repeats the name as the namespace.
  const qualified = (name: string | undefined, key: string) => {
    const namespace = variables.get(key) || 'default'
    return name && (namespace === 'default' || namespace === pod ? name : `${name}.${namespace}`)
  }
  const given = [
    ...peerNames,
    qualified(pod, 'K8S_POD_NAMESPACE'),
    qualified(job && group && `${job}-${group}`, 'NOMAD_NAMESPACE'),
    ...(runtimeConfig.aliases?.[network] ?? []),
  ]
  const valid = given.flatMap((name) => hostNameSchema.safeParse(name).data ?? [])
  return [...new Set(valid)].slice(0, namesMax)
}

/** Returns the runtime's limits, or else the configured ones. A runtime sends 0 for a direction that it omits. */
function ratesOf({ runtimeConfig, ingressRate, egressRate }: CniConfig): Rates {
  const given = runtimeConfig.bandwidth ?? {}
  const limit = (own: Rate | undefined, burstBits = 0): Rate | undefined => {
    if (typeof own !== 'object') return undefined
    if (burstBits === 0 || burstBits >= unsetBurstBits) return own
    return { ...own, burstKb: Math.max(burstKbMin, Math.ceil(burstBits / 1000)) }
  }
  return {
    ingress: limit(given.ingressRate, given.ingressBurst) ?? ingressRate,
    egress: limit(given.egressRate, given.egressBurst) ?? egressRate,
  }
}

/**
 * Adapts a schema to an object that a runtime generates. The reference plugins use Go's JSON decoder, so runtimes
 * rely on its rules: the case of a key does not matter, and null means absent.
 */
function fromGo<Schema extends z.ZodObject>(schema: Schema) {
  return z.preprocess((given) => (isRecord(given) ? foldKeys(given, schema.shape) : given), schema)
}

/** Drops null values, and respells each key as in `shape`. The last of two equal keys wins. */
function foldKeys(
  given: Readonly<Record<string, unknown>>,
  shape: object,
): Record<string, unknown> {
  const spellings = new Map(Object.keys(shape).map((key) => [key.toLowerCase(), key]))
  return Object.fromEntries(
    Object.entries(given)
      .filter(([, value]) => value !== null)
      .map(([key, value]) => [spellings.get(key.toLowerCase()) ?? key, value]),
  )
}

/** Adapts the parser of a driver option to a schema. The issue's path replaces the option's name. */
function asOption<In, Out>(parse: (key: string, given: In) => Out) {
  return (given: In, context: z.RefinementCtx): Out => {
    try {
      return parse('option', given)
    } catch (error) {
      if (!(error instanceof DriverError || error instanceof EntryError)) throw error
      context.addIssue({ code: 'custom', message: error.message.replace(/^.*?option: /, '') })
      return z.NEVER
    }
  }
}

/** Parses CNI_ARGS. Unknown keys are rejected unless IgnoreUnknown is set. @throws CniError */
function readVariables(args: string): ReadonlyMap<string, string> {
  const variables = new Map(args.split(';').map((pair) => split(pair, '=')))
  const isLenient = /^(1|true)$/i.test(variables.get('IgnoreUnknown') ?? '')
  const known = ['', 'IP', 'MAC', 'IgnoreUnknown']
  const unknown = [...variables.keys()].find((key) => !known.includes(key))
  if (unknown === undefined || isLenient) return variables
  const what = `CNI_ARGS: ${unknown.slice(0, 80)} is unknown; the supported keys are IP and MAC`
  throw new CniError('invalidEnvironment', `${what}; set IgnoreUnknown=1 to ignore other keys`)
}

/** Splits a list of names at commas or `+`. */
function namesIn(text: string): readonly string[] {
  return text.split(/[,+]/).map((name) => name.trim())
}

function split(text: string, by: string): readonly [string, string] {
  const at = text.indexOf(by)
  return at < 0 ? [text, ''] : [text.slice(0, at), text.slice(at + 1)]
}

function read<T>(schema: z.ZodType<T>, value: unknown, prefix: string): T {
  const result = schema.safeParse(value)
  if (result.success) return result.data
  const issue = result.error.issues[0]
  const field = `${prefix}${issue?.path.map(String).join('.') || 'value'}`
  throw new CniError('invalidConfig', `${field}: ${issue?.message ?? 'not valid'}`)
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
