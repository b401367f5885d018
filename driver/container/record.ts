/**
 * A Docker container as the agent knows it, and its parsers for Docker's API and files. In the agent, only this file
 * reads the labels of Compose. An image can set any label, so lists take a service only from `provenServiceOf`.
 */
import { z } from 'zod'
import { composeLabels } from '../../names/compose.ts'
import { jobLabel, jobNetworkName, jobServiceLabel } from '../../names/job.ts'
import type { DockerContainer, DockerNetwork } from '../engine/docker.ts'
import { type ImagePlatform, platformOf } from '../engine/docker-image.ts'
import { readRequest } from '../request.ts'
import { isMidonetLabel } from './label-keys.ts'

/** Endpoint options or labels by name. */
export type Options = Readonly<Record<string, string>>

/** A service of Compose or Swarm. Its project is that of Compose, or the Swarm's stack. */
export interface Service {
  readonly name: string
  readonly project?: string | undefined
}

/** Another container under a name of its own. */
export interface Link {
  readonly alias: string
  readonly container: string
}

/** A container on one of its networks. */
export interface Attachment {
  /** The network id. It is empty until the container has first joined the network. */
  readonly id: string
  readonly name: string
  /** The endpoint id. It is empty while the container is stopped. */
  readonly endpoint: string
  /** The names that Docker's DNS server resolves: the container's name, followed by its aliases. */
  readonly names: readonly string[]
  /** The options of the endpoint. They are undefined, like the aliases, until Docker has described the attachment. */
  readonly options: Options | undefined
  /** Set if the container's name is also an alias. Compose adds that one even with `use_service_name_alias: false`. */
  readonly hasOwnAlias?: true
  /** The aliases that `--link` gives other containers for this one alone, in lower case. */
  readonly links?: readonly Link[]
  /** The MAC address that the container's settings request. */
  readonly fixedMac?: string
  /** The gateways of the network, while the container runs. */
  readonly gateways?: readonly string[]
}

/** The Compose files from which a service's container was created. */
export interface ComposeSource {
  readonly project: string
  readonly service: string
  readonly directory: string
  readonly files: readonly string[]
}

/** A port that the user asked Docker to publish. */
export interface PortBinding {
  readonly protocol: string
  readonly port: number
  /** Empty for all addresses. */
  readonly hostAddress: string
  /** A port, a range such as `8000-8010`, or empty for any port. */
  readonly hostPort: string
}

/** The settings of a container that never change. */
export interface HostConfig {
  readonly bindings: readonly PortBinding[]
  /** The exposed ports, such as `80/tcp`. */
  readonly exposed: readonly string[]
  /** Whether the container uses the host kernel's network stack. gVisor and Kata take the addresses elsewhere. */
  readonly usesKernelStack: boolean
  /** Whether the container uses the network namespace of another container. */
  readonly sharesNamespace: boolean
  /** The values of `--dns` and `--dns-search`. */
  readonly dnsServers: readonly string[]
  readonly dnsSearch: readonly string[]
  /** The stop signal by name or number, and the seconds until Docker kills the container, if they are set. */
  readonly stopSignal?: string
  readonly stopSeconds?: number
  /** The addresses of `--add-host` by lower-case name, if there are any. */
  readonly extraHosts?: ReadonlyMap<string, string>
}

/** A container. */
export interface Container {
  readonly id: string
  readonly name: string
  /** The id of the image, whose labels Docker merges into those of the container. */
  readonly image: string
  readonly platform?: ImagePlatform
  /** The Unix time of its creation in milliseconds, or NaN. */
  readonly createdMs: number
  /** The Unix time of its last start in milliseconds. Absent if Docker has only listed the container. */
  readonly startedMs?: number
  /** The name or id of the network on which it was created. */
  readonly createdOn?: string
  /** The path of its network namespace. While the container is stopped or starting, that is of its previous run. */
  readonly sandbox?: string
  /** MidoNet's labels, and those that look like them. Read them with `labelsOf`. */
  readonly labels: Options
  /** The label with which `midonet run` names a job. */
  readonly job?: string
  /** The container's name as a service of that job. */
  readonly jobService?: string
  /** The service that its labels name. */
  readonly service: Service | undefined
  /** The marks of Compose, until it is known that they are not those of the image. */
  readonly unproven?: Options | undefined
  /** Present if Compose has created the container or its original. `hash` is that of the service's configuration. */
  readonly compose?: { readonly hash: string; readonly version: string; readonly isOneOff: boolean }
  readonly source?: ComposeSource
  /** Present for a hook of Compose. It has the volumes of its service's container, which is among these ids. */
  readonly hook?: { readonly volumesFrom: readonly string[] }
  /** The id of the Swarm service whose task it is. */
  readonly swarmService?: string
  /** Undefined if Docker has only listed the container. */
  readonly config: HostConfig | undefined
  readonly networks: readonly Attachment[]
}

/** The labels of Compose that prove who has created a container, unless its image has the same value. */
export const composeMarks = {
  service: composeLabels.hash,
  hook: composeLabels.hook,
  oneOff: composeLabels.slug,
} as const

/** Returns the service of a container, unless its image may have set the labels that name it. */
export function provenServiceOf({
  service,
  unproven,
}: Pick<Container, 'service' | 'unproven'>): Service | undefined {
  return unproven === undefined ? service : undefined
}

/** Returns whether an attachment has the aliases of Compose. One that a user or a tool has connected lacks them. */
export function hasComposeAliases(
  { service, compose }: Container,
  { names, hasOwnAlias }: Attachment,
): boolean {
  if (service === undefined || compose === undefined) return false
  // A one-off container has only its own name, and does not declare the options of its service.
  return names.includes(service.name) || (hasOwnAlias === true && !compose.isOneOff)
}

const text = z.string().nullish()
const texts = z.array(z.string()).nullish()
const options = z.record(z.string(), z.string()).nullish()

const hostConfigSchema = z.object({
  Runtime: text,
  NetworkMode: text,
  Dns: texts,
  DnsSearch: texts,
  ExtraHosts: texts,
  VolumesFrom: texts,
  PublishAllPorts: z.boolean().nullish(),
  PortBindings: z
    .record(z.string(), z.array(z.object({ HostIp: text, HostPort: text })).nullish())
    .nullish(),
})

const attachmentSchema = z.object({
  NetworkID: text,
  EndpointID: text,
  DesiredMacAddress: text,
  Gateway: text,
  IPv6Gateway: text,
  Aliases: texts,
  DNSNames: texts,
  Links: texts,
  DriverOpts: options,
})

/** Docker's description of a container, in both its API and its configuration files. */
const descriptionSchema = z.object({
  Name: z.string(),
  Image: text,
  Created: text,
  State: z.object({ StartedAt: text }).nullish(),
  Config: z
    .object({
      Labels: options,
      MacAddress: text,
      StopSignal: text,
      StopTimeout: z.number().nullish(),
      ExposedPorts: z.record(z.string(), z.unknown()).nullish(),
    })
    .nullish(),
  HostConfig: hostConfigSchema.nullish(),
  NetworkSettings: z
    .object({
      SandboxKey: text,
      Networks: z.record(z.string(), attachmentSchema.nullish()).nullish(),
    })
    .nullish(),
})

const stateSchema = z.object({ State: z.object({ Running: z.literal(false) }) })

/** Parses Docker's description of a container. @throws DriverError code `INVALID_REQUEST` if it is invalid */
export function readContainer(id: string, description: unknown): Container {
  const parsed = readRequest('container', descriptionSchema, description)
  const { Image, Created, State, Config, HostConfig, NetworkSettings } = parsed
  const name = parsed.Name.replace(/^\//, '')
  const labels = Config?.Labels ?? {}
  const networks = Object.entries(NetworkSettings?.Networks ?? {}).map(([network, settings]) => {
    const fixedMac = (settings?.DesiredMacAddress || Config?.MacAddress)?.toLowerCase()
    // Docker 24 and earlier list only aliases.
    const aliases = [...(settings?.DNSNames ?? []), ...(settings?.Aliases ?? [])]
    const names = [name, ...swarmNamesOf(name, labels, network), ...aliases, id.slice(0, 12)]
    const gateways = [settings?.Gateway, settings?.IPv6Gateway].flatMap((address) => address || [])
    const links = (settings?.Links ?? []).flatMap(readLink)
    return {
      id: settings?.NetworkID ?? '',
      name: network,
      endpoint: settings?.EndpointID ?? '',
      names: [...new Set(names)].filter((alias) => alias !== ''),
      options: settings?.DriverOpts ?? {},
      ...(settings?.Aliases?.includes(name) && { hasOwnAlias: true as const }),
      ...(links.length > 0 && { links }),
      ...(fixedMac && { fixedMac }),
      ...(gateways.length > 0 && { gateways }),
    }
  })
  return {
    id,
    name,
    image: Image ?? '',
    ...platformOf(description),
    createdMs: Date.parse(Created ?? ''),
    ...(State?.StartedAt && { startedMs: Date.parse(State.StartedAt) }),
    ...(HostConfig?.NetworkMode && { createdOn: HostConfig.NetworkMode }),
    ...(NetworkSettings?.SandboxKey && { sandbox: NetworkSettings.SandboxKey }),
    ...readLabels(name, Image ?? '', labels, HostConfig?.VolumesFrom ?? []),
    config: HostConfig
      ? {
          ...hostConfigOf(HostConfig, Config?.ExposedPorts ?? {}),
          ...(Config?.StopSignal && { stopSignal: Config.StopSignal }),
          ...(typeof Config?.StopTimeout === 'number' && { stopSeconds: Config.StopTimeout }),
        }
      : undefined,
    networks,
  }
}

/** Docker writes a link as `CONTAINER:ALIAS`, or as `/CONTAINER:/OWNER/ALIAS`. */
function readLink(text: string): Link | [] {
  const [container = '', alias = container] = text
    .toLowerCase()
    .split(':')
    .map((part) => part.replace(/^.*\//, ''))
  const isValid = alias !== container && namePattern.test(alias) && namePattern.test(container)
  return isValid ? { alias, container } : []
}

/** Returns what a listing shows of a container. */
export function readListed(listed: DockerContainer): Container {
  const { id, name, image, createdMs = Number.NaN, createdOn, labels, endpoints } = listed
  const networks = [
    ...endpoints.map(({ id: endpoint, network, networkName }) =>
      undescribed(name, { id: network, name: networkName, endpoint }),
    ),
    ...(listed.unjoined ?? []).map((network) => undescribed(name, { ...network, endpoint: '' })),
  ]
  return {
    id,
    name,
    image,
    ...(listed.platform && { platform: listed.platform }),
    createdMs,
    ...(createdOn && { createdOn }),
    ...readLabels(name, image, labels, []),
    config: undefined,
    networks,
  }
}

type Place = Pick<Attachment, 'id' | 'name' | 'endpoint'>

function undescribed(container: string, place: Place): Attachment {
  return { ...place, names: [container], options: undefined }
}

/** Returns a container's attachment to a network. Until its first start, it has the name or id that the user typed. */
export function attachmentOn(
  { networks }: Container,
  id: string,
  name: string | undefined,
): Attachment | undefined {
  return (
    networks.find((attachment) => attachment.name === name) ??
    networks.find((attachment) => attachment.id === id) ??
    networks.find((attachment) => attachment.id === '' && attachment.name === id)
  )
}

/** Adds a joining endpoint to a container. Docker records it only after Join. */
export function withEndpoint(container: Container, place: Place): Container {
  const before = attachmentOn(container, place.id, place.name)
  const attachment = before ? { ...before, ...place } : undescribed(container.name, place)
  const others = container.networks.filter((other) => other !== before)
  return { ...container, networks: [...others, attachment] }
}

/**
 * Returns the labels that apply to a container. A job of `midonet run` has only the lists of its command. An image that
 * was committed from a job has its label too, but its containers are not on the job's network.
 */
export function labelsOf({ labels, job, networks }: Container): Options {
  const isJob = job !== undefined && networks.some(({ name }) => name === jobNetworkName(job))
  return isJob ? {} : labels
}

/** Returns whether the output of `docker inspect` describes a container that is not running. */
export function isStopped(description: unknown): boolean {
  return stateSchema.safeParse(description).success
}

/** The first version of Compose that passes the `driver_opts` of a service. Compose 1 rejects the key. */
export const passingCompose = '2.27.1'

/** Returns whether a version of Compose that drops the `driver_opts` of a service has created a container. */
export function isOfOldCompose({ compose }: Container): boolean {
  const version = compose?.version ?? ''
  return (
    version.startsWith('2.') && version.localeCompare(passingCompose, 'en', { numeric: true }) < 0
  )
}

/** Returns the version of Compose that has created a network. */
export function composeVersionOf({ labels }: Pick<DockerNetwork, 'labels'>): string | undefined {
  return labels?.[composeLabels.version]
}

/** Returns the project of a network that Compose or `docker stack` has created, and its key in their file. */
export function composeNetworkOf({
  name,
  labels = {},
}: Pick<DockerNetwork, 'name' | 'labels'>): { project: string; key: string } | undefined {
  const project = labels[composeLabels.project]
  const key = labels[composeLabels.network]
  if (project !== undefined && key !== undefined) return { project, key }
  const stack = labels[composeLabels.stack]
  if (stack === undefined || !name.startsWith(`${stack}_`)) return undefined
  return { project: stack, key: name.slice(stack.length + 1) }
}

/** The names of projects and services, which the store must accept. */
const namePattern = /^\w[\w.-]{0,252}$/

function readLabels(
  container: string,
  image: string,
  labels: Options,
  volumesFrom: readonly string[],
) {
  const own = Object.fromEntries(Object.entries(labels).filter(([key]) => isMidonetLabel(key)))
  const job = labels[jobLabel]
  const jobService = labels[jobServiceLabel]
  const kept = { labels: own, ...(job !== undefined && { job }), ...(jobService && { jobService }) }
  const task = swarmServiceOf(container, labels)
  if (task === undefined) return { ...kept, ...readComposeLabels(image, labels, volumesFrom) }
  const swarmService = labels['com.docker.swarm.service.id']
  return { ...kept, service: task.service, ...(swarmService && { swarmService }) }
}

function readComposeLabels(
  image: string,
  labels: Options,
  volumesFrom: readonly string[],
): Pick<Container, 'service' | 'unproven' | 'compose' | 'source' | 'hook'> {
  const project = labels[composeLabels.project] ?? ''
  const name = labels[composeLabels.service] ?? ''
  if (!namePattern.test(project) || !namePattern.test(name)) return { service: undefined }
  const service = { project, name }
  const marks = Object.values(composeMarks).flatMap((key) =>
    labels[key] === undefined ? [] : [[key, labels[key]] as const],
  )
  // Compose 2 and later add the id of the image, which is a hash of the image's own labels.
  const isProven = image !== '' && labels[composeLabels.image] === image
  const claim = { service, ...(!isProven && { unproven: Object.fromEntries(marks) }) }
  if (labels[composeMarks.hook]) return { ...claim, hook: { volumesFrom } }
  const directory = labels[composeLabels.directory]
  const files = labels[composeLabels.files]?.split(',')
  const source = directory && files && { source: { project, service: name, directory, files } }
  // An image that Compose has built has the project and the service as labels, but no mark.
  if (marks.length === 0) return { service: undefined, ...source }
  // Compose 1 gives a one-off container no hash.
  const hash = labels[composeMarks.service] ?? ''
  const isOneOff = labels[composeLabels.oneOff] === 'True'
  const version = labels[composeLabels.version] ?? ''
  return { ...claim, compose: { hash, version, isOneOff }, ...source }
}

/** The labels of a Swarm task count only if the name of the container confirms them. */
function swarmServiceOf(container: string, labels: Options) {
  const fullName = labels['com.docker.swarm.service.name'] ?? ''
  const confirmed = /^(.+)\.[0-9a-z]+\.[0-9a-z]{25}$/.exec(container)?.[1]
  if (confirmed !== fullName || !namePattern.test(fullName)) return undefined
  const project = labels[composeLabels.stack] ?? ''
  const name = fullName.slice(project.length + 1)
  const isOfStack = project !== '' && fullName === `${project}_${name}` && namePattern.test(name)
  const service: Service = isOfStack ? { project, name } : { name: fullName }
  return { fullName, service }
}

/** Returns the names of a Swarm task's service, which Docker does not list as aliases. */
function swarmNamesOf(container: string, labels: Options, network: string): readonly string[] {
  const task = swarmServiceOf(container, labels)
  if (task === undefined) return []
  const { project, name } = task.service
  const isOfStack = project !== undefined && network.startsWith(`${project}_`)
  return isOfStack ? [name, task.fullName] : [task.fullName]
}

function hostConfigOf(config: z.infer<typeof hostConfigSchema>, ports: object): HostConfig {
  const exposed = Object.keys(ports)
  const bindings = exposed.flatMap((name) => {
    const [port = '', protocol = 'tcp'] = name.split('/')
    const listed = config.PortBindings?.[name] ?? []
    const isImplied = listed.length === 0 && config.PublishAllPorts === true
    return (isImplied ? [{ HostIp: '', HostPort: '' }] : listed).map(({ HostIp, HostPort }) => ({
      protocol,
      port: Number(port),
      hostAddress: (HostIp ?? '').replace(/^(0\.0\.0\.0|::)$/, ''),
      hostPort: (HostPort ?? '').replace(/^0$/, ''),
    }))
  })
  const hosts = (config.ExtraHosts ?? []).map((entry) => {
    const [, name = '', address = ''] = /^([^:=]*)[:=](.*)$/.exec(entry) ?? []
    return [name.toLowerCase(), address] as const
  })
  return {
    ...(hosts.length > 0 && { extraHosts: new Map(hosts) }),
    bindings,
    exposed,
    usesKernelStack: /runc|crun|nvidia|^$/.test(config.Runtime ?? ''),
    sharesNamespace: config.NetworkMode?.startsWith('container:') === true,
    dnsServers: config.Dns ?? [],
    dnsSearch: config.DnsSearch ?? [],
  }
}
