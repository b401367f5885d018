/**
 * Docker's resolver as network policies see it. An engine with CVE-2024-29018 asks a loopback server of the host from
 * the host's namespace, even for a container that has only internal networks. It does not do so for a container with
 * a DNS server of its own. Docker passes no DNS servers to the driver of an internal network, so Join takes them from
 * the container's record.
 */

import { readlinkSync } from 'node:fs'
import { readIfExists } from '../../files/file.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { resolvConf } from '../../topology/policy/dns-proxy.ts'
import { groupsRestrictEgress } from '../../topology/policy/groups.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { hasCode } from '../../values/error.ts'
import type { Containers } from '../container/containers.ts'
import type { Attachment, Container } from '../container/record.ts'
import { type DaemonDns, readDaemonDns } from '../engine/daemon-dns.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import { dnsAdvice, filtersLookups, usesProxy } from '../model/policy/dns.ts'

/** The dependencies of `EngineDns`. */
export interface EngineDnsDependencies {
  readonly store: Reader
  readonly host: string
  readonly docker: DockerMirror
  readonly dockerSocket: string
  /** The managed plugin never sees the process of dockerd, and relies on its own settings. */
  readonly isManaged?: boolean
  readonly containers: Pick<Containers, 'records' | 'inspections' | 'directory'>
}

/** The DNS servers that Docker has passed for a new endpoint. */
export interface GivenServers {
  readonly endpoint: string
  readonly servers: readonly string[]
}

/** Returns whether a version of Docker has the fix for CVE-2024-29018. */
export function keepsQueriesInternal(version: string): boolean {
  const [major = 0, , patch = 0] = /^\d+\.\d+\.\d+/.exec(version)?.[0].split('.').map(Number) ?? []
  return major >= 26 || (major === 25 && patch >= 5) || (major === 23 && patch >= 11)
}

/** The DNS settings of this host's Docker Engine and its containers. */
export class EngineDns {
  readonly given = new Emitter<GivenServers>()
  readonly #dependencies: EngineDnsDependencies
  readonly #leaks: Findings

  constructor(scope: Scope, dependencies: EngineDnsDependencies) {
    const { docker } = dependencies
    this.#dependencies = dependencies
    this.#leaks = scope.findings()
    const leakLoop = scope.loop({
      name: 'dns-leaks',
      firstMs: idle,
      triggers: [onEvent(docker.updates, (update) => update === 'containers')],
      pass: () => this.#findLeaks(),
    })
    scope.onCheck(() => leakLoop.run())
  }

  /** Whether the engine is not known to have the fix. */
  get isOld(): boolean {
    return !keepsQueriesInternal(this.#version ?? '')
  }

  get #version(): string | undefined {
    return this.#dependencies.containers.records.release?.version
  }

  /** Reads the defaults of dockerd. */
  daemon(): DaemonDns {
    const { docker, dockerSocket, isManaged } = this.#dependencies
    const read = readDaemonDns(dockerSocket)
    const isFound = read.instance !== undefined || read.failure !== undefined
    if (isFound || isManaged || docker.mayBeStarting || isPodman(dockerSocket)) return read
    return { ...read, isInForce: false, isGuessed: true }
  }

  /** Returns the DNS servers of a container, which are those of dockerd unless it has its own. None if unknown. */
  serversOf({ config }: Container): readonly string[] {
    if (config?.dnsServers.length !== 0) return config?.dnsServers ?? []
    const { servers, isInForce } = this.daemon()
    return isInForce ? servers : []
  }

  /** Returns whether Docker may let the queries of a container without a DNS server leave an internal network. */
  leaksQueries(): boolean {
    if (!this.isOld || !mayHaveLoopbackServer()) return false
    const { servers, isInForce } = this.daemon()
    return servers.length === 0 || !isInForce
  }

  /** Lists the networks if `checkInternal` needs their names. The wait is bounded. Never rejects. */
  async prepareCheck(network: Network, container: Container | undefined): Promise<void> {
    const { docker, containers } = this.#dependencies
    const hasUnjoined = container?.networks.some(({ id }) => id === '') === true
    if (
      network.internal &&
      hasUnjoined &&
      !containers.directory.mayBeStarting &&
      this.leaksQueries()
    )
      await docker.refresh()
  }

  /** Rejects a joining container whose queries would leave its internal network. @throws DriverError */
  checkInternal(endpoint: Endpoint, network: Network, container: Container | undefined): void {
    const { store } = this.#dependencies
    if (!network.internal || !filtersLookups(store, endpoint) || !this.leaksQueries()) return
    const servers = container?.config?.dnsServers
    if (container !== undefined && (servers?.length || this.#hasOtherNetwork(container))) return
    const problem =
      `midonet: Docker ${this.#version ?? 'of an unknown version'} lets DNS queries leave an internal ` +
      `network (CVE-2024-29018), which would bypass the ${endpoint.securityGroups ? 'security groups' : 'egress list'}`
    if (container === undefined)
      throw new DriverError('NOT_READY', `${problem}; Docker has not named the container`)
    const unreadable =
      "the container's DNS servers cannot be read from Docker's data directory; upgrade Docker, " +
      'or create the network without --internal'
    const remedy = servers === undefined ? unreadable : dnsAdvice(endpoint)
    throw new DriverError('INVALID_OPTION', `${problem}; ${remedy}`)
  }

  /** Returns whether a container has a network, joined or not, whose own rules decide about its lookups. */
  #hasOtherNetwork({ networks }: Container): boolean {
    const { store, docker, host } = this.#dependencies
    // A network has only its name in the file until the container has first joined it.
    const areNamed = store
      .list('network')
      .filter((network) => network.internal && network.host === host && network.cni === undefined)
      .every(({ id }) => docker.names.has(id))
    return networks.some(
      (network) => (network.id !== '' || areNamed) && !this.#findInternal(network),
    )
  }

  #findInternal({ id, name }: Attachment): Network | undefined {
    const { store, docker } = this.#dependencies
    return store
      .list('network')
      .find(
        (network) =>
          network.internal &&
          (network.id === id || network.id === name || docker.names.get(network.id) === name),
      )
  }

  /** Finds the containers that were admitted without a check, as when they have left their other networks. */
  async #findLeaks(): Promise<void> {
    const { store, docker, containers } = this.#dependencies
    const confined = (docker.containers ?? []).filter(
      ({ endpoints }) =>
        endpoints.some(({ id }) => filtersLookups(store, store.get('endpoint', id))) &&
        endpoints.every(({ network }) => store.get('network', network)?.internal === true),
    )
    const internal = confined.length > 0 && this.#version && this.leaksQueries() ? confined : []
    const members = (docker.containers ?? []).filter(({ endpoints }) =>
      endpoints.some(({ id }) => isUnguardedMember(store, id)),
    )
    const suspects = [...internal, ...members]
    await containers.inspections.complete(suspects.map(({ id }) => id))
    this.#leaks.set(
      suspects
        .filter(({ id }) => containers.records.get(id)?.config?.dnsServers.length === 0)
        .map((container) => ({
          code: 'dns-queries-leak',
          container: container.name,
          server: dnsProxyAddress,
          ...(members.includes(container) && { isMember: true }),
        })),
    )
  }
}

/** A group can begin to restrict egress while its members run, and they cannot get another DNS server. */
function isUnguardedMember(reader: Reader, id: string): boolean {
  const endpoint = reader.get('endpoint', id)
  if (endpoint === undefined || !groupsRestrictEgress(reader, endpoint.securityGroups)) return false
  return reader.get('network', endpoint.network)?.internal === false && !usesProxy(reader, endpoint)
}

/** The package podman-docker links Docker's socket to that of Podman, which has no dockerd. */
function isPodman(socket: string): boolean {
  try {
    return readlinkSync(socket).endsWith('podman.sock')
  } catch (error) {
    if (hasCode(error, 'EINVAL', 'ENOENT')) return false
    throw error
  }
}

function mayHaveLoopbackServer(): boolean {
  try {
    return /^\s*nameserver\s+127\./m.test(readIfExists(resolvConf) ?? '')
  } catch {
    // The proxy reports the unreadable file. Docker may be able to read it.
    return true
  }
}
