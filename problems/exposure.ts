/** Problems and refusals of containers that would run with less than the lists that they ask for. */
import { unfilteredLabel } from '../names/option-names.ts'
import type { Catalog, Failure } from './catalog.ts'
import { useDriver } from './docker.ts'

interface Container {
  readonly container: string
}

/** Returns the label that opens networks in Compose's syntax. It repeats those that are open already. */
function labelFor(networks: readonly string[]): string {
  return `"labels: { ${unfilteredLabel}: ${networks.join(' ')} }"`
}

/** Returns why a container with a list cannot start with networks of other drivers, and both remedies. */
export function describeBypass(
  container: string,
  networks: readonly string[],
  unfiltered: readonly string[],
): string {
  const names = networks.join(', ')
  const drivers = networks.map((network) => `${network}: { driver: midonet }`).join(', ')
  return (
    `container ${container} has a policy, which cannot apply on ${names}, because another driver has ` +
    `${networks.length === 1 ? 'that network' : 'those networks'}; write "networks: { ${drivers} }", ` +
    `or leave ${names} open with the service's ${labelFor([...unfiltered, ...networks])}`
  )
}

/** Returns why a Swarm task with a list cannot start with ports that only Docker's routing mesh serves. */
export function describeRoutingMesh(cause: string, unfiltered: readonly string[]): string {
  return (
    `the service has a policy, which cannot apply to its published ports, because only Docker serves ${cause}; ` +
    `publish them with "mode: host", or leave them open with ${labelFor(unfiltered)}`
  )
}

interface Closure extends Container {
  readonly network: string
  /** The label's value that would open the network. */
  readonly unfiltered: readonly string[]
  readonly hasMidonet: boolean
  readonly hasDefaultRoute: boolean
}

function remedyOf({ container, network, hasMidonet }: Closure): string {
  return hasMidonet ? `run: docker network disconnect ${network} ${container}` : useDriver
}

/** The catalog of these problems. */
export const exposureProblems = {
  'interface-closed': (p: Closure) =>
    `container ${p.container}: its interface on network ${p.network} is closed, because its policy cannot apply there` +
    `${p.hasDefaultRoute ? '. That interface has the default route, so the container has no egress at all' : ''}; ` +
    `to leave it open, create the container with ${labelFor(p.unfiltered)}, or else ${remedyOf(p)}`,
  'service-list-lost': (
    p: Container & {
      project: string
      service: string
      lists: readonly string[]
      /** The files that had the list, and those of them that were left out. */
      files: readonly string[]
      missing: readonly string[]
    },
  ) =>
    `container ${p.container} lacks the ${p.lists.join(' and ')} list that service ${p.service} had, because Compose ` +
    `ran without ${p.missing.join(', ')}; run it with ${p.files.map((file) => `-f ${file}`).join(' ')}, ` +
    `or to start the service open: midonet policy release ${p.project} ${p.service}`,
  'compose-too-old': (p: Container & { required: string }) =>
    `container ${p.container} has the dns line of an egress list but no policy, and Compose before ${p.required} ` +
    'ignores a service\'s driver_opts; write its lists as labels, such as "labels: { org.midonet.egress: none }", ' +
    'or remove its dns line if it needs no policy',
  'policy-after-upgrade': (p: Container & Failure) =>
    `container ${p.container} keeps running as before the upgrade, but that ends with its next start: ${p.reason}`,
} satisfies Catalog
