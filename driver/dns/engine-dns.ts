/**
 * Docker's resolver as network policies see it. An engine with CVE-2024-29018 asks a loopback server of the host from
 * the host's namespace, even for a container that has only internal networks. It does not do so for a container with
 * a DNS server of its own. Docker passes no DNS servers to the driver of an internal network, and cannot inspect a
 * starting container, so Join reads them from the container's files.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Emitter } from '../../runtime/emitter.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import { errorMessage } from '../../text/error.ts'
import { readIfExists, writeAtomic } from '../../text/file.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { resolvConf } from '../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { type DaemonDns, readDaemonDns } from '../engine/daemon-dns.ts'
import type { DockerRelease } from '../engine/docker.ts'
import { readHostConfig } from '../engine/host-config.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import {
  findStarting,
  type NamedContainer,
  readStoredContainer,
} from '../engine/named-container.ts'
import { DriverError } from '../error.ts'
import { dnsAdvice, filtersLookups } from '../model/policy/dns.ts'
import { effectivePolicy } from '../model/policy/effective.ts'
import { readPolicy } from '../model/policy/options.ts'

const limits = {
  /** How long Join waits for each request. At boot, Docker starts containers before it responds. */
  waitMs: 1_500,
} as const

/** The dependencies of `EngineDns`. */
export interface EngineDnsDependencies {
  readonly store: Reader
  readonly host: string
  readonly docker: DockerMirror
  readonly dockerSocket: string
  /** The file that keeps the engine's release for the next boot. */
  readonly file: string
  /** The directory under which the agent sees the host's files. */
  readonly root: string
}

/** The DNS servers that Docker has passed for a new endpoint. */
export interface GivenServers {
  readonly endpoint: string
  readonly servers: readonly string[]
}

/** Returns whether a version of Docker has the fix for CVE-2024-29018. */
export function keepsQueriesInternal(version: string): boolean {
  const [major = 0, , patch = 0] = /^\d+\.\d+\.\d+/.exec(version)?.[0].split('.').map(Number) ?? []
  return major >= 26 || (major === 25 && patch >= 4) || (major === 23 && patch >= 11)
}

/** The DNS settings of this host's Docker Engine and its containers. */
export class EngineDns {
  readonly given = new Emitter<GivenServers>()
  readonly #scope: Scope
  readonly #dependencies: EngineDnsDependencies
  readonly #releaseLoop: Loop
  readonly #leaks: Findings
  #release: DockerRelease | undefined

  constructor(scope: Scope, dependencies: EngineDnsDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#leaks = scope.findings()
    this.#releaseLoop = scope.loop({
      name: 'docker-release',
      triggers: [onEvent(docker.events, ({ type }) => type === 'any')],
      problem: dockerProblem,
      pass: () => this.#readRelease(),
    })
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
    return !keepsQueriesInternal(this.#release?.version ?? '')
  }

  /** Reads the defaults of dockerd. */
  daemon(): DaemonDns {
    return readDaemonDns(this.#dependencies.dockerSocket)
  }

  /** Returns whether Docker may let the queries of a container without a DNS server leave an internal network. */
  leaksQueries(): boolean {
    if (!this.isOld || !mayHaveLoopbackServer()) return false
    const { servers, isInForce } = this.daemon()
    return servers.length === 0 || !isInForce
  }

  /** Rejects a joining container whose queries would leave its internal network. @throws DriverError */
  async checkInternal(endpoint: Endpoint, network: Network): Promise<void> {
    if (!network.internal || !filtersLookups(endpoint.policy) || !this.leaksQueries()) return
    const { docker } = this.#dependencies
    const [, , owner] = await Promise.all([
      // Docker may have been upgraded a moment ago.
      orAfter(limits.waitMs, this.#releaseLoop.run(), undefined),
      docker.refresh(limits.waitMs),
      orAfter(limits.waitMs, this.#ownerOf(endpoint), undefined),
    ])
    if (!this.leaksQueries()) return
    const remedy = this.#findRemedy(network, owner, dnsAdvice(endpoint))
    if (remedy === undefined) return
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: Docker ${this.#release?.version ?? 'of an unknown version'} lets DNS queries leave an internal ` +
        `network (CVE-2024-29018), which would bypass the egress list; ${remedy}`,
    )
  }

  async #ownerOf({ id, network }: Endpoint): Promise<string | undefined> {
    try {
      return (await this.#dependencies.docker.client.owners(network, [id])).owners[0]?.container
    } catch (error) {
      this.#scope.warn(`cannot find the container of endpoint ${id}: ${errorMessage(error)}`)
      return undefined
    }
  }

  /** Returns undefined if the container is safe. Without `owner`, all that may be joining must be safe. */
  #findRemedy(network: Network, owner: string | undefined, advice: string): string | undefined {
    const { root } = this.#dependencies
    const folder = `${root}${this.#release?.rootDir ?? '/var/lib/docker'}/containers`
    const otherwise = 'upgrade Docker, or create the network without --internal'
    const mayBeJoining = ({ networks }: NamedContainer) =>
      networks.some(
        (one) =>
          this.#findInternal(one)?.id === network.id &&
          filtersLookups(effectivePolicy(readPolicy(one.options ?? {}), network)),
      )
    const hasServers = ({ id }: NamedContainer) => {
      const HostConfig: unknown = JSON.parse(
        readFileSync(join(folder, id, 'hostconfig.json'), 'utf8'),
      )
      return (readHostConfig({ HostConfig })?.dnsServers.length ?? 0) > 0
    }
    try {
      const containers =
        owner === undefined
          ? findStarting(folder, new Map()).filter(mayBeJoining)
          : [readStoredContainer(folder, owner)]
      if (containers.length === 0) return `Docker has not named the container; start it again`
      return containers.every((one) => hasServers(one) || this.#hasWayOut(one)) ? undefined : advice
    } catch (error) {
      return `the container's DNS servers cannot be read (${errorMessage(error)}); ${otherwise}`
    }
  }

  /** Returns whether a container has a network, joined or not, whose own rules decide about its lookups. */
  #hasWayOut({ networks }: NamedContainer): boolean {
    const { store, docker, host } = this.#dependencies
    // A network has only its name in the file until the container has first joined it.
    const areNamed = store
      .list('network')
      .filter((one) => one.internal && one.host === host && one.cni === undefined)
      .every(({ id }) => docker.names.has(id))
    return networks.some((one) => (one.id !== '' || areNamed) && !this.#findInternal(one))
  }

  #findInternal({ id, name }: NamedContainer['networks'][number]): Network | undefined {
    const { store, docker } = this.#dependencies
    return store
      .list('network')
      .find(
        (one) =>
          one.internal && (one.id === id || one.id === name || docker.names.get(one.id) === name),
      )
  }

  async #readRelease(): Promise<void> {
    const { docker, file } = this.#dependencies
    const saved = readIfExists(file)
    const [version, rootDir] = saved?.split('\n') ?? []
    if (version && rootDir) this.#release ??= { version, rootDir }
    if (!docker.isExpected()) return
    this.#release = await docker.client.release()
    const text = `${this.#release.version}\n${this.#release.rootDir}\n`
    if (text !== saved) writeAtomic(file, text, { mode: 0o644 })
  }

  /** Finds the containers that an earlier version has admitted, or that have left their other networks. */
  async #findLeaks(): Promise<void> {
    const { store, docker } = this.#dependencies
    const confined = (docker.containers ?? []).filter(
      ({ endpoints }) =>
        endpoints.some(({ id }) => filtersLookups(store.get('endpoint', id)?.policy)) &&
        endpoints.every(({ network }) => store.get('network', network)?.internal === true),
    )
    const suspects = confined.length > 0 && this.#release && this.leaksQueries() ? confined : []
    await docker.inspections.complete(suspects.map(({ id }) => id))
    this.#leaks.set(
      suspects
        .filter(({ id }) => docker.inspections.get(id)?.config?.dnsServers.length === 0)
        .map(({ name }) => ({
          code: 'dns-queries-leak',
          container: name,
          server: dnsProxyAddress,
        })),
    )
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
