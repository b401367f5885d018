/** The comparison of a project's containers with its files, so that a recreation deploys nothing else. */
import { groupBy } from '../../../topology/group-by.ts'
import { CommandError } from '../error.ts'
import { labelOf, type ServiceConfig, usedNetworks } from './config.ts'
import { type Details, type Listed, labelKeys, serviceOf } from './docker.ts'
import type { Files } from './program.ts'
import { type Project, unmarkedFiles } from './project.ts'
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

/** Returns the containers whose hash no reading of the files has. */
async function findDiffering(project: Project, files: Files, replicas: readonly Replica[]) {
  const compare = async (some: readonly Replica[], overlay?: string) => {
    if (some.length === 0) return some
    const hashes = await project.compose.hashes(files, [...new Set(some.map(serviceOf))], overlay)
    return some.filter((one) => one.Labels[labelKeys.hash] !== hashes.get(serviceOf(one)))
  }
  const differing = await compare(replicas)
  return compare(differing, overlayOf(project, differing, files === project))
}

/**
 * Returns a file that gives the services the lists of their containers. It also resolves what `up` resolves before it
 * computes a hash, and `config --hash` does not: environment files, and the references to other services.
 */
function overlayOf(project: Project, replicas: readonly Replica[], hasLabels: boolean): string {
  const { compose, config, stored } = project
  const text = (value: unknown) => JSON.stringify(value)
  const tagged = (tag: string, value: unknown) =>
    `${compose.canOverride ? `${tag} ` : ''}${text(value)}`
  const mapping = (fields: Iterable<readonly [string, string]>) =>
    `{${Array.from(fields, ([key, value]) => `${text(key)}: ${value}`).join(', ')}}`
  const services = new Map<string, string>()
  for (const { Labels, details } of replicas) {
    const name = Labels[labelKeys.service] ?? ''
    const service = config.services[name] ?? {}
    const labels = (hasLabels ? ownLabelsOf(service) : []).map((key) => {
      const value = Labels[key]?.replaceAll('$', () => '$$')
      return [key, value === undefined ? tagged('!reset', null) : text(value)] as const
    })
    const fields = new Map([['labels', mapping(labels)]])
    if (!compose.isFirstGeneration) {
      const { NetworkMode, IpcMode, PidMode, VolumesFrom } = details.HostConfig
      const modes = [
        ['network_mode', NetworkMode],
        ['ipc', IpcMode],
        ['pid', PidMode],
      ] as const
      for (const [key, mode] of modes)
        if (service[key]?.startsWith('service:')) fields.set(key, text(mode))
      if (service.volumes_from) fields.set('volumes_from', tagged('!override', VolumesFrom ?? []))
      // Compose takes the id of a container for the name of a service.
      for (const id of VolumesFrom ?? []) services.set(id, text({ image: 'none' }))
      fields
        .set('env_file', tagged('!reset', []))
        .set('environment', text(service.environment ?? {}))
    }
    services.set(name, mapping(fields))
  }
  const version =
    compose.isFirstGeneration && new YamlText([...stored.values()][0] ?? '').read(['version'])
  return `${version ? `version: ${text(String(version))}\n` : ''}services: ${mapping(services)}\n`
}
