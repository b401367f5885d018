/** The comparison of a project's containers with its files, so that a recreation deploys nothing else. */
import { composeLabels } from '../../../names/compose.ts'
import { groupBy } from '../../../topology/group-by.ts'
import { CommandError } from '../error.ts'
import { type Config, labelOf, type ServiceConfig, usedNetworks } from './config.ts'
import { type Details, type Listed, serviceOf } from './docker.ts'
import type { Files, Hashes } from './program.ts'
import { type Project, unmarkedFiles } from './project.ts'
import { readText } from './user-file.ts'
import { YamlText } from './yaml-text.ts'

/** A container with the details that its hash depends on. */
type Replica = Listed & { readonly details: Details }

/**
 * Returns the services whose containers differ from the files only in MidoNet's lines, as after `midonet allow`.
 * @throws CommandError if they differ in anything else
 */
export async function findOutdated(project: Project): Promise<readonly string[]> {
  const { docker, containers, config, compose, list, nameOption } = project
  const replicas = await Promise.all(
    containers.map(async (one) => ({ ...one, details: await docker.details(one) })),
  )
  const refuse = (what: string) =>
    new CommandError(
      `${what}, and recreating the containers would deploy that. Undo it, or deploy it first:\n` +
        `  ${compose.commandFor(list, nameOption)} up -d\n` +
        'If you start the project with variables, -f or --env-file, give this command the same.',
    )
  const images = await findNewImages(project, replicas)
  if (images.length > 0) throw refuse(`the image of ${listed(images)} has changed`)
  const network = findChangedNetwork(project)
  if (network !== undefined) throw refuse(`network ${network} differs from the files`)
  const differing = await findDiffering(project, project, replicas)
  const unmarked = differing.length > 0 ? unmarkedFiles(project) : undefined
  // Another project in the same folder, or another host, may have changed the files.
  const pending = unmarked?.texts.size
    ? await findDiffering(project, unmarked, differing)
    : differing
  if (pending.length > 0) throw refuse(`the files have a change for ${listed(pending)}`)
  const hasOtherLabels = (one: Replica) => {
    const service = config.services[serviceOf(one)]
    return ownLabelsOf(service).some((key) => one.Labels[key] !== labelOf(service, key))
  }
  return [...new Set([...differing, ...replicas.filter(hasOtherLabels)].map(serviceOf))]
}

function listed(replicas: readonly Replica[]): string {
  return [...new Set(replicas.map(serviceOf))].sort().join(', ')
}

function ownLabelsOf(service: ServiceConfig | undefined): readonly string[] {
  return Object.keys(service?.labels ?? {}).filter((key) => key.startsWith('org.midonet.'))
}

/** A pull or a build moves the tag, and Compose then recreates a container from the new image. */
async function findNewImages(
  { docker }: Project,
  replicas: readonly Replica[],
): Promise<readonly Replica[]> {
  const changed = [...groupBy(replicas, ({ details }) => details.Config.Image)].map(
    async ([name, same]) => {
      const image = await docker.image(name)
      return same.filter(({ details }) => details.Image !== image?.Id)
    },
  )
  return (await Promise.all(changed)).flat()
}

/** A network that changes its driver is created from the files, which older versions of Compose never do. */
function findChangedNetwork({ config, name, engine, containers }: Project): string | undefined {
  return usedNetworks(config, name).find((wanted) => {
    const actual = engine.networks.find(({ Name }) => Name === wanted.name)
    if (actual === undefined || wanted.external || containers.length === 0) return false
    const subnets = actual.IPAM?.Config?.map(({ Subnet }) => Subnet) ?? []
    return (
      actual.Internal !== (wanted.internal === true) ||
      (wanted.enable_ipv6 === true && !actual.EnableIPv6) ||
      wanted.ipam?.config?.some(({ subnet }) => subnet?.includes('.') && !subnets.includes(subnet))
    )
  })?.name
}

/** Returns the containers that differ from some files in more than the labels of their policy. */
async function findDiffering(project: Project, files: Files, replicas: readonly Replica[]) {
  const { compose } = project
  const compare = async (
    some: readonly Replica[],
    hash: (services: readonly string[]) => Promise<Hashes>,
  ) => {
    const hashes = some.length === 0 ? undefined : await hash([...new Set(some.map(serviceOf))])
    return some.filter((one) => one.Labels[composeLabels.hash] !== hashes?.get(serviceOf(one)))
  }
  const differing = await compare(replicas, (services) => compose.hashes(files, services))
  return compare(differing, async (services) => {
    const config = files === project ? project.config : await compose.config(files)
    if (compose.isFirstGeneration)
      return compose.hashes(withOverlay(files, config, differing), services)
    const own = differing.map((one) => [
      serviceOf(one),
      asCreated(config.services[serviceOf(one)] ?? {}, one),
    ])
    const resolved = { ...config, services: { ...config.services, ...Object.fromEntries(own) } }
    return compose.hashesOfResolved(files.list, resolved, services)
  })
}

/** Returns the labels of a container for the keys of a service's policy, as a file would have them. */
function policyOf({ Labels }: Replica, service: ServiceConfig | undefined) {
  return Object.fromEntries(
    ownLabelsOf(service).map((key) => [key, Labels[key]?.replaceAll('$', () => '$$')]),
  )
}

/** Resolves the references to other services, as `up` does before it computes a hash, and `config --hash` does not. */
function asCreated(service: ServiceConfig, replica: Replica): object {
  const { NetworkMode, IpcMode, PidMode, VolumesFrom } = replica.details.HostConfig
  const resolve = (mode: string | undefined, actual: string | undefined) =>
    mode?.startsWith('service:') ? actual : mode
  return {
    ...service,
    labels: { ...service.labels, ...policyOf(replica, service) },
    network_mode: resolve(service.network_mode, NetworkMode),
    ipc: resolve(service.ipc, IpcMode),
    pid: resolve(service.pid, PidMode),
    volumes_from:
      VolumesFrom && service.volumes_from?.length === VolumesFrom.length
        ? VolumesFrom
        : service.volumes_from,
  }
}

/** Adds a file that gives the services the policies of their containers. It has no secrets. */
function withOverlay(
  { list, texts = new Map() }: Files,
  config: Config,
  replicas: readonly Replica[],
): Files {
  const [first = ''] = list.paths
  const version = new YamlText(readText(first) ?? '').read(['version'])
  const services = replicas.map((one) => [
    serviceOf(one),
    { labels: policyOf(one, config.services[serviceOf(one)]) },
  ])
  const overlay = JSON.stringify({ version, services: Object.fromEntries(services) })
  const path = `${first}.overlay`
  return {
    list: { ...list, paths: [...list.paths, path] },
    texts: new Map([...texts, [path, overlay]]),
  }
}
