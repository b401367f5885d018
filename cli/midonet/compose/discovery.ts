/** The programs that would miss a port after the move, because Docker shows only those of its own drivers. */
import { type Intent, setting } from './change.ts'
import { publishedOf, type ServiceConfig } from './config.ts'
import { type Coverage, isMidonet } from './coverage.ts'
import { serviceOf } from './docker.ts'
import { type Project, projectsBeside } from './project.ts'

/** Returns the labels that keep the discovery of ports working, and the sentences about the rest. */
export async function keepDiscovery(
  project: Project,
  { services }: Coverage,
): Promise<{ readonly intents: readonly Intent[]; readonly notes: readonly string[] }> {
  const intents: Intent[] = []
  const notes: string[] = []
  if (project.isStack) return { intents, notes }
  const isMoved = (name: string) =>
    services.get(name)?.some(({ driver, external }) => !external && !isMidonet(driver))
  // The name of a Traefik service would merge the backends of the projects that share the file.
  const isFileShared = projectsBeside(project).length > 0
  for (const [name, service] of Object.entries(project.config.services)) {
    const keys = services.has(name) ? missingPortLabels(project.name, name, service) : []
    const port =
      keys.length > 0 && !isFileShared ? await lowestPort(project, name, service) : undefined
    for (const key of keys) {
      if (port !== undefined) intents.push(setting(['services', name, 'labels', key], String(port)))
      notes.push(
        port === undefined
          ? `Traefik will not find the port of ${name}. Give it the label ${key}.`
          : `Traefik would not find port ${port} of ${name}, so that gets a label for it.`,
      )
    }
    if (isMoved(name)) notes.push(...describeHidden(name, service))
    if ([...services.keys()].some(isMoved) && hasDockerSocket(service))
      notes.push(
        `${name} has Docker's socket, which will show no ports for this project. ` +
          "If it needs them, give it the socket of MidoNet's Docker API proxy.",
      )
  }
  return { intents, notes }
}

/** Traefik uses the lowest port of a container for each of its services without a port. */
function missingPortLabels(
  project: string,
  name: string,
  { labels = {} }: ServiceConfig,
): readonly string[] {
  const own = Object.entries(labels).filter(([key]) => /^traefik\./i.test(key))
  const isDisabled = own.some(
    ([key, value]) => /^traefik\.enable$/i.test(key) && /^(false|0|f)$/i.test(String(value)),
  )
  if (own.length === 0 || isDisabled) return []
  const paths = own.map(([key]) =>
    key.split('.').map((part, at) => (at === 3 ? part : part.toLowerCase())),
  )
  const used = ['http', 'tcp', 'udp'].filter((protocol) =>
    paths.some((path) => path[1] === protocol),
  )
  return (used.length === 0 ? ['http'] : used).flatMap((protocol) => {
    const declared = paths.filter((path) => path[1] === protocol && path[2] === 'services')
    const hasPort = (backend: string) =>
      declared.some(
        (path) =>
          path[3] === backend && /^loadbalancer\.server\.(port|url)$/.test(path.slice(4).join('.')),
      )
    const usual = `${name}-${project}`.replace(/[^a-z0-9]+/gi, '-')
    return (declared.length === 0 ? [usual] : [...new Set(declared.map((path) => path[3] ?? ''))])
      .filter((backend) => !hasPort(backend))
      .map((backend) => `traefik.${protocol}.services.${backend}.loadbalancer.server.port`)
  })
}

async function lowestPort({ containers, docker }: Project, name: string, service: ServiceConfig) {
  const container = containers.find((one) => serviceOf(one) === name)
  const source = container
    ? await docker.details(container)
    : service.image
      ? await docker.image(service.image)
      : undefined
  if (source === undefined) return undefined
  const exposed = [...Object.keys(source.Config?.ExposedPorts ?? {}), ...(service.expose ?? [])]
  const ports = [
    ...exposed.map((port) => Number.parseInt(String(port), 10)),
    ...publishedOf(service).map(({ port }) => port),
  ]
  return ports.length === 0 ? undefined : Math.min(...ports)
}

function describeHidden(name: string, service: ServiceConfig): readonly string[] {
  const { environment = {} } = service
  return [
    ...('VIRTUAL_HOST' in environment && !('VIRTUAL_PORT' in environment)
      ? [`nginx-proxy will not find the port of ${name}. Unless that is 80, set VIRTUAL_PORT.`]
      : []),
    ...(publishedOf(service).some(({ isFixed }) => !isFixed)
      ? [`"docker port" will not show the random port of ${name}, but "midonet ps" will.`]
      : []),
  ]
}

function hasDockerSocket({ volumes = [] }: ServiceConfig): boolean {
  return volumes.some((volume) =>
    /run\/docker\.sock(:|$)/.test(typeof volume === 'string' ? volume : (volume.source ?? '')),
  )
}
