/** Problems that a comparison of Docker's networks and containers with the store and the kernel reveals. */
import type { Catalog, Failure } from './catalog.ts'
import { useDriver } from './docker.ts'

const recreate = 'create it again, for example with: docker compose up -d --force-recreate'

interface Container {
  readonly container: string
}

interface Attachment extends Container {
  readonly network: string
}

interface AttachmentLink extends Attachment {
  readonly link: string
}

const restart = ({ container }: Container) => `run: docker restart ${container}`

const cutOff = ({ container, network }: Attachment, cause: string) =>
  `container ${container} has no connectivity on network ${network} because ${cause}`

function count(all: readonly unknown[], noun: string): string {
  return `${all.length} ${noun}${all.length === 1 ? '' : 's'}`
}

/** Returns the note about the projects that an old Compose has created without any policy. */
export function describeOldCompose(projects: readonly string[], required: string): string {
  const names = `${projects.slice(0, 5).join(', ')}${projects.length > 5 ? ', …' : ''}`
  return (
    `Compose before ${required} ignores a service's driver_opts, and has created ${count(projects, 'project')} ` +
    `without a policy (${names}); write any lists as labels`
  )
}

/** The catalog of container problems. */
export const containerProblems = {
  'networks-not-in-store': (p: { networks: readonly string[]; containers: readonly string[] }) => {
    const names = `${p.networks.slice(0, 5).join(', ')}${p.networks.length > 5 ? ', …' : ''}`
    return (
      `the store lacks ${count(p.networks, 'Docker network')} (${names}) with ` +
      `${count(p.containers, 'running container')}, so new connections fail there; check MIDONET_STORE, ` +
      'or run midonet restore FILE. If it is lost, remove these networks and create them again'
    )
  },
  'network-label-ignored': (p: { network: string; label: string }) =>
    `network ${p.network}: label ${p.label} does not reach the driver; create the network again, and set it ` +
    'with -o or driver_opts',
  'address-pool-exhausted': (p: { network: string; ranges: readonly string[] }) =>
    `network ${p.network}: all addresses of ${p.ranges.join(' and ')} are in use, so no further ` +
    'container can start on it; remove containers, or create the network with a larger subnet',
  'address-duplicate': (p: Container & { address: string; other: string }) =>
    `container ${p.container}: its address ${p.address} also belongs to ${p.other}, so traffic to ` +
    'it can reach only one of them; give one of the two a different address',
  'container-endpoint-missing': (p: Attachment) =>
    `${cutOff(p, 'the store has no endpoint for it')}; restore the store, or ${restart(p)}`,
  'container-link-missing': (p: AttachmentLink) =>
    `${cutOff(p, `its link ${p.link} was deleted or moved`)}; ${restart(p)}`,
  'container-link-down': (p: AttachmentLink) =>
    `${cutOff(p, `its link ${p.link} is down`)}; run: ip link set ${p.link} up`,
  'container-interface-down': (p: Attachment) =>
    `${cutOff(p, 'its interface is down inside the container')}; ${restart(p)}`,
  'container-address-missing': (p: Container & { address: string }) =>
    `container ${p.container}: its address ${p.address} was removed inside the container; ${restart(p)}`,
  'container-route-missing': (p: Container) =>
    `container ${p.container}: its default route was removed, so it reaches only its own subnets; ${restart(p)}`,
  'attachment-link-moved': (p: { attachment: string; link: string }) =>
    `${p.attachment}: link ${p.link} was moved out of the host's network namespace; move it back, ` +
    'or restart the container',
  'port-not-published': (p: Container & { ports: readonly string[]; isInternal: boolean }) =>
    `container ${p.container}: no network publishes ${p.ports.join(', ')}; ` +
    (p.isInternal
      ? 'connect the container to a network that is not internal, or remove the port'
      : `if one of its networks has an address of that IP version, ${restart(p)}`),
  'policy-bypassed': (p: Attachment & { listNetwork: string }) =>
    `attachment ${p.container} can bypass its egress list on ${p.listNetwork}, because it has none on ` +
    `${p.network}; set egress in that network's configuration too`,
  'policy-entry-unused': (p: Attachment & Failure & { direction: string; entry: string }) =>
    `container ${p.container}: the ${p.direction} entry "${p.entry}" on network ${p.network} ` +
    `cannot match, because ${p.reason}`,
  'policy-entry-ambiguous': (
    p: Attachment & {
      direction: string
      entry: string
      projects: readonly string[]
      instead: string
    },
  ) =>
    `container ${p.container}: the ${p.direction} entry "${p.entry}" on network ${p.network} matches containers ` +
    `of the projects ${p.projects.join(', ')}; write a name that only one of them has, such as ${p.instead}`,
  'server-name-unchecked': (
    p: Container & { example: string; hosts: readonly string[]; version: string },
  ) =>
    `container ${p.container}: egress entries such as ${p.example} do not check the TLS server name, because host ` +
    `${p.hosts.join(', ')} runs version ${p.version}; upgrade all hosts, and then ${restart(p)}`,
  'server-name-missing': (
    p: Container & { entry: string; port: number; instead: string; isReplaced: boolean },
  ) =>
    `container ${p.container}: the egress entry "${p.entry}" has denied a connection to port ${p.port}, because it ` +
    `had no TLS server name; let the client send the name, or ${p.isReplaced ? 'replace the entry with' : 'add'} ` +
    `${p.instead}, which allows all sites on the address`,
  'network-options-ignored': (p: { network: string; options: readonly string[] }) =>
    `network ${p.network}: ${p.options.join(', ')} has no effect, because it has another driver; ${useDriver}`,
  'options-ignored': (p: Attachment & { options: readonly string[] }) =>
    `container ${p.container}: ${p.options.join(', ')} has no effect, ` +
    `because network ${p.network} has another driver; ${useDriver}`,
  'options-lost': (p: Attachment & Failure) =>
    `container ${p.container} has lost its options on network ${p.network}, ` +
    `and they cannot be restored (${p.reason}); ${recreate}`,
  'options-pending': ({ endpoint }: { endpoint: string }) =>
    `endpoint ${endpoint} is closed until Docker lists its container, which may have lost its policy; ` +
    'check that `docker ps` works',
  'service-name-lost': (p: Attachment & { service: string }) =>
    `container ${p.container} was reconnected to network ${p.network} without its alias ${p.service}, ` +
    `so that name does not resolve; ${recreate}`,
  'endpoint-stale': (p: Attachment & { networkId: string }) =>
    `network ${p.network}: container ${p.container} is not running, but its endpoint still holds an ` +
    `address; run: docker network disconnect --force ${p.networkId} ${p.container}`,
  'cleanup-failed': (p: Failure & { object: string }) =>
    `${p.object}, but the agent cannot remove it: ${p.reason}`,
} satisfies Catalog
