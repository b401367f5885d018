/**
 * A Docker container as the agent knows it, and its parsers for Docker's API and files. Only this file reads the labels
 * of Compose. An image can set any label, so those labels select what commands display, and never what a list matches.
 */
import { z } from 'zod'
import { jobLabel, jobNetworkName, jobServiceLabel } from '../../names/job.ts'
import type { DockerContainer, DockerNetwork } from '../engine/docker.ts'
import { readRequest } from '../request.ts'
import { isMidonetLabel } from './label-keys.ts'

/** Endpoint options or labels by name. */
export type Options = Readonly<Record<string, string>>

/** A service of Compose or Swarm. Its project is that of Compose, or the Swarm's stack. */
export interface Service {
  readonly name: string
  readonly project?: string | undefined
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
  /** The MAC address that the container's settings request. */
  readonly fixedMac?: string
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
  /** The addresses of `--add-host` by lower-case name, if there are any. */
  readonly extraHosts?: ReadonlyMap<string, string>
}

/** A container. */
export interface Container {
  readonly id: string
  readonly name: string
  /** The id of the image, whose labels Docker merges into those of the container. */
  readonly image: string
  /** The Unix time of its creation in milliseconds, or NaN. */
  readonly createdMs: number
  /** The Unix time of its last start in milliseconds. Absent if Docker has only listed the container. */
  readonly startedMs?: number
  /** MidoNet's labels, and those that look like them. Read them with `labelsOf`. */
  readonly labels: Options
  /** The label with which `midonet run` names a job. */
  readonly job?: string
  /** The container's name as a service of that job. */
  readonly jobService?: string
  readonly service: Service | undefined
  /** Present if Compose has created the container or its original. `hash` is that of the service's configuration. */
  readonly compose?: { readonly hash: string; readonly version: string; readonly isOneOff: boolean }
  /** Undefined if Docker has only listed the container. */
  readonly config: HostConfig | undefined
  readonly networks: readonly Attachment[]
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
  PublishAllPorts: z.boolean().nullish(),
  PortBindings: z
    .record(z.string(), z.array(z.object({ HostIp: text, HostPort: text })).nullish())
    .nullish(),
})

const attachmentSchema = z.object({
  NetworkID: text,
  EndpointID: text,
  DesiredMacAddress: text,
  Aliases: texts,
  DNSNames: texts,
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
      ExposedPorts: z.record(z.string(), z.unknown()).nullish(),
    })
    .nullish(),
  HostConfig: hostConfigSchema.nullish(),
  NetworkSettings: z
    .object({ Networks: z.record(z.string(), attachmentSchema.nullish()).nullish() })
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
    return {
      id: settings?.NetworkID ?? '',
      name: network,
      endpoint: settings?.EndpointID ?? '',
      names: [...new Set(names)].filter((alias) => alias !== ''),
      options: settings?.DriverOpts ?? {},
      ...(fixedMac && { fixedMac }),
    }
  })
  return {
    id,
    name,
    image: Image ?? '',
    createdMs: Date.parse(Created ?? ''),
    ...(State?.StartedAt && { startedMs: Date.parse(State.StartedAt) }),
    ...readLabels(name, labels),
    config: HostConfig ? hostConfigOf(HostConfig, Config?.ExposedPorts ?? {}) : undefined,
    networks,
  }
}

/** Returns what a listing shows of a container. */
export function readListed(listed: DockerContainer): Container {
  const { id, name, image, createdMs = Number.NaN, labels, endpoints } = listed
  const networks = endpoints.map(({ id: endpoint, network, networkName }) =>
    undescribed(name, { id: network, name: networkName, endpoint }),
  )
  return {
    id,
    name,
    image,
    createdMs,
    ...readLabels(name, labels),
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

/** Returns the version of Compose that has created a network. */
export function composeVersionOf({ labels }: Pick<DockerNetwork, 'labels'>): string | undefined {
  return labels?.['com.docker.compose.version']
}

/** Returns the project of a network that Compose or `docker stack` has created, and its key in their file. */
export function composeNetworkOf({
  name,
  labels = {},
}: Pick<DockerNetwork, 'name' | 'labels'>): { project: string; key: string } | undefined {
  const project = labels['com.docker.compose.project']
  const key = labels['com.docker.compose.network']
  if (project !== undefined && key !== undefined) return { project, key }
  const stack = labels['com.docker.stack.namespace']
  if (stack === undefined || !name.startsWith(`${stack}_`)) return undefined
  return { project: stack, key: name.slice(stack.length + 1) }
}

/** The names of projects and services, which the store must accept. */
const namePattern = /^\w[\w.-]{0,252}$/

function readLabels(
  container: string,
  labels: Options,
): Pick<Container, 'labels' | 'job' | 'jobService' | 'service' | 'compose'> {
  const own = Object.fromEntries(Object.entries(labels).filter(([key]) => isMidonetLabel(key)))
  const job = labels[jobLabel]
  const jobService = labels[jobServiceLabel]
  const kept = { labels: own, ...(job !== undefined && { job }), ...(jobService && { jobService }) }
  const task = swarmServiceOf(container, labels)
  const project = labels['com.docker.compose.project'] ?? ''
  const name = labels['com.docker.compose.service'] ?? ''
  // An image that Compose has built has the project and the service as labels, but not the hash.
  const hash = labels['com.docker.compose.config-hash']
  const isOneOff = labels['com.docker.compose.oneoff'] === 'True'
  const isOfCompose = hash !== undefined && namePattern.test(project) && namePattern.test(name)
  if (task !== undefined || !isOfCompose) return { ...kept, service: task?.service }
  const version = labels['com.docker.compose.version'] ?? ''
  return { ...kept, service: { project, name }, compose: { hash, version, isOneOff } }
}

/** The labels of a Swarm task count only if the name of the container confirms them. */
function swarmServiceOf(container: string, labels: Options) {
  const fullName = labels['com.docker.swarm.service.name'] ?? ''
  const confirmed = /^(.+)\.[0-9a-z]+\.[0-9a-z]{25}$/.exec(container)?.[1]
  if (confirmed !== fullName || !namePattern.test(fullName)) return undefined
  const project = labels['com.docker.stack.namespace'] ?? ''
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
