/** Problems of the Docker Engine, and of Docker networks and containers on this host. */
import type { Catalog, Failure } from './catalog.ts'

interface Container {
  readonly container: string
}

interface Network {
  readonly network: string
}

interface Label extends Container {
  readonly label: string
}

const groupsLabel = 'org.midonet.security-groups'

const ownLabel =
  "set the label on the container with a text other than the image's, or use the driver option"

/** The remedy for a container or network that has another driver. */
export const useDriver = 'create the network with -d midonet (in Compose, with "driver: midonet")'

/** Why security groups do not protect a network that uses Docker's gateway, and the remedy. */
export const groupsBypassed =
  'with org.midonet.gateway=docker, published ports and egress bypass security groups; ' +
  'create the network without that option'

/** The reason why an endpoint cannot have both kinds of filters. */
export const groupsWithPolicy =
  'a container cannot have security groups together with org.midonet.ingress or org.midonet.egress, ' +
  "including the network's defaults; remove one of them"

const enable = (type: string, name: string) => `run: midonet cli -e '${type} ${name} set state up'`

/** The catalog of Docker problems. */
export const dockerProblems = {
  'docker-not-responding': () => 'Docker is not responding; check that `docker ps` works',
  'docker-sync-failed': ({ reason }: Failure) => reason,
  'docker-inspection-failed': (p: Failure & { object: string }) =>
    `${p.object} cannot be inspected, so its names and checks may be outdated: ${p.reason}; ` +
    'check that `docker inspect` works for it',

  'bridge-down': (p: Network & { bridge: string }) =>
    `network ${p.network}: its bridge is down, so its containers have no connectivity; ` +
    enable('bridge', p.bridge),
  'router-down': (p: Network & { router: string }) =>
    `network ${p.network}: its router is down, so it has no external connectivity; ` +
    enable('router', p.router),
  'router-link-missing': (p: Network) =>
    `network ${p.network}: the link to its router was deleted, so it has no external connectivity; ` +
    'create the network again',
  'router-link-down': (p: Network & { port: string }) =>
    `network ${p.network}: the link to its router is down, so it has no external connectivity; ` +
    enable('port', p.port),
  'container-port-missing': (p: Container) =>
    `container ${p.container}: its port was deleted, so it has no connectivity; restart the container`,
  'container-port-down': (p: Container) =>
    `container ${p.container}: its port is down, so it has no connectivity; ` +
    enable('port', p.container),

  'label-unknown': (p: Label & { meant?: string }) =>
    `container ${p.container}: label ${p.label} has no effect; ` +
    (p.meant === undefined
      ? 'the labels are org.midonet.ingress, egress, observe, security-groups, unfiltered, vip and vip.publish, ' +
        'and other settings are driver options'
      : `did you mean ${p.meant}?`),
  'label-invalid': (p: Container & Failure) =>
    `container ${p.container}: all traffic is blocked, because its filters cannot be applied: ${p.reason}`,
  'vip-label-ignored': (p: Container & Failure) => `container ${p.container}: ${p.reason}`,
  'label-from-image': (p: Label) =>
    `container ${p.container}: ${p.label === groupsLabel ? 'all traffic is blocked' : 'a label is ignored'} because ` +
    `its image sets ${p.label}, which only the user may set; ${ownLabel}`,
  'label-origin-unknown': (p: Label & Failure & { isBlocked: boolean }) =>
    `container ${p.container}: ${p.isBlocked ? 'all traffic is blocked' : 'its filters cannot be verified'} ` +
    `because the label ${p.label} may come from its image (${p.reason}); ` +
    'check that `docker image inspect` works for that image, or create the container again',
  'label-without-network': (p: Label & { sharesNamespace: boolean }) =>
    `container ${p.container}: label ${p.label} has no effect, because the container ` +
    (p.sharesNamespace
      ? 'uses the network of another container; move the label to that container'
      : `is not on a MidoNet network; ${useDriver}`),
  'service-label-ignored': (p: { service: string; label: string }) =>
    `service ${p.service}: label ${p.label} does not reach the service's containers; ` +
    'move it from deploy.labels to labels, or set it with --container-label',
  'label-unavailable': ({ reason }: Failure) =>
    `the labels of containers cannot be read from Docker, so they have no effect (${reason}); ` +
    'check MIDONET_DOCKER_SOCKET',
  'label-pending': ({ endpoint }: { endpoint: string }) =>
    `endpoint ${endpoint} is closed until Docker reports its container and labels; check that \`docker ps\` works`,
  'security-group-missing': (p: Container & { group: string }) =>
    `container ${p.container}: security group ${p.group} in the label ${groupsLabel} does not exist, ` +
    `so it allows no traffic; create it with: midonet cli -e 'chain create name ${p.group}'`,
  'label-with-policy': (p: Container) =>
    `container ${p.container}: its lists apply, and its image's label ${groupsLabel} does not; ${groupsWithPolicy}`,
  'security-groups-bypassed': (p: Container) => `container ${p.container}: ${groupsBypassed}`,

  'dns-entry-limit': (p: { limit: number; entries: number }) =>
    `containers can resolve only ${p.limit} of the ${p.entries} addresses of their peers; use smaller networks`,
  'hosts-file-write-failed': ({ reason }: Failure) =>
    `containers on this host cannot resolve VIPs or containers on other hosts (${reason}); ` +
    'give the agent write access to that file, or use --add-host',
  'dns-server-failed': (p: Container & Failure & { sandbox: string }) =>
    `container ${p.container} cannot resolve the names that the agent serves by DNS ` +
    `(${p.reason}); check that the agent can run nft and open ${p.sandbox}`,
} satisfies Catalog
