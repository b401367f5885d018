/**
 * The TCP proxy for the connections to a published port that the kernel cannot forward. The container sees the host as
 * their source, so the proxy must judge the real client, both at the start and after each change of the topology.
 */
import type { Socket } from 'node:net'
import { displayName, type Names } from '../../names/names.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Offenders } from '../../runtime/offenders.ts'
import type { Scope } from '../../runtime/scope.ts'
import {
  isServed,
  judgeProxied,
  type ProxyTarget,
  type ProxyVerdict,
} from '../../topology/port-proxy.ts'
import { loopback6 } from '../../topology/published.ts'
import { publisherMark } from '../../topology/references.ts'
import { marked } from '../../topology/referrers.ts'
import type { Store } from '../../topology/store/store.ts'
import { errorMessage, reportedElsewhere } from '../../values/error.ts'
import type { PortCapacity } from './capacity.ts'
import { listRelays, openRelay, type RemoteRelay, startRelay } from './handover.ts'
import { type Admitted, Relay, reset } from './relay.ts'

/** The number of earlier agents whose connections continue. Each has a process. */
export const relaysMax = 4

/** The kinds of objects that a verdict depends on. */
const judgedKinds: readonly string[] = ['endpoint', 'network', 'port', 'bridge', 'router']

/** Returns the target for a TCP connection to a published port on an address of the host. */
export type PortResolver = (address: string, hostPort: number) => ProxyTarget | undefined

/** A connection of a client other than `::1`. */
export interface ProxiedClient {
  readonly address: string
  readonly endpoint: string
  /** The container's port. */
  readonly port: number
  readonly verdict: ProxyVerdict
}

/** The dependencies of the proxy. */
export interface PortProxyDependencies {
  readonly store: Store
  readonly host: string
  readonly names: Names
  readonly capacity: PortCapacity
  readonly resolve: PortResolver
  /** The folder of the processes that continue the connections of stopped agents. */
  readonly folder: string
  /** The program of such a process. Without it, the connections end with the scope. */
  readonly program: string | undefined
}

/** The proxy of one agent. */
export class PortProxy {
  readonly clients = new Emitter<ProxiedClient>()
  readonly #scope: Scope
  readonly #dependencies: PortProxyDependencies
  readonly #full = new Offenders<number>()
  readonly #relay: Relay
  /** The processes of earlier agents, by the paths of their sockets. */
  readonly #earlier = new Map<string, RemoteRelay>()

  constructor(scope: Scope, dependencies: PortProxyDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.#relay = new Relay(dependencies.capacity, (port) => this.#noteFull(port))
    scope.onClose(() => this.#handOver())
    scope.addProblems('the port proxy', () => this.#problems())
    scope.watch({
      name: 'port-proxy-verdicts',
      source: dependencies.store,
      handle: ({ changes }) => {
        if (changes.some(({ kind }) => judgedKinds.includes(kind))) this.#reviewAll()
      },
      resync: () => this.#reviewAll(),
    })
    scope.loop({ name: 'port-proxy-relays', hasCooldown: false, pass: () => this.#findEarlier() })
  }

  /** Serves a client, whose socket must be paused. One that arrives before its port is published is reset. */
  accept(client: Socket): void {
    try {
      if (this.#admit(client)) return
    } catch (error) {
      this.#scope.warn(`cannot proxy a connection: ${errorMessage(error)}`)
    }
    reset(client.on('error', reportedElsewhere))
  }

  #admit(client: Socket): boolean {
    const { store, resolve } = this.#dependencies
    const { localAddress = '', localPort = 0, remoteAddress = '' } = client
    const target = resolve(withoutZone(localAddress), localPort)
    const endpoint = store.get('endpoint', target?.endpoint)
    if (target === undefined || endpoint === undefined) return false
    const { containerPort: port } = target
    // This client is the host, so the container's filters can judge it.
    const isLocal = localAddress === loopback6
    if (!isLocal) {
      const verdict = judgeProxied(store, endpoint, port)
      this.clients.emit({
        address: withoutZone(remoteAddress),
        endpoint: endpoint.id,
        port,
        verdict,
      })
      if (!isServed(verdict)) return false
    }
    // The next version of the agent must still be able to review this text.
    this.#relay.open(client, `${endpoint.id} ${isLocal ? 'local' : port}`, target)
    return true
  }

  #reviewAll(): void {
    for (const relay of [this.#relay, ...this.#earlier.values()])
      for (const admission of relay.admissions) this.#review(relay, admission)
  }

  #review(relay: Admitted, admission: string): void {
    const { store } = this.#dependencies
    const [id, port] = admission.split(' ')
    const endpoint = store.get('endpoint', id)
    if (endpoint === undefined) relay.end(admission, 'gone')
    else if (port !== 'local' && !isServed(judgeProxied(store, endpoint, Number(port))))
      relay.end(admission, 'denied')
  }

  async #findEarlier(): Promise<void> {
    for (const socketPath of listRelays(this.#dependencies.folder)) {
      const relay = this.#earlier.has(socketPath) ? undefined : await openRelay(socketPath)
      if (relay === undefined) continue
      this.#scope.own(relay)
      if (this.#earlier.size >= relaysMax) {
        this.#scope.warn(
          `resetting the connections of IPv6 clients that have outlasted ${relaysMax} restarts of the agent`,
        )
        await relay.stop()
        continue
      }
      this.#earlier.set(socketPath, relay)
      void relay.closed.then(() => this.#earlier.delete(socketPath))
      relay.follow(
        (admission) => this.#review(relay, admission),
        (port) => this.#noteFull(port),
      )
    }
  }

  async #handOver(): Promise<void> {
    const { folder, program, capacity } = this.#dependencies
    try {
      await this.#relay.detach(async (connections) => {
        if (program !== undefined && connections.length > 0)
          await startRelay(folder, program, { capacity, connections })
      })
    } catch (error) {
      this.#scope.warn(`the connections of IPv6 clients end with the agent: ${errorMessage(error)}`)
    }
  }

  #noteFull(port: number): void {
    this.#full.note(port, this.#scope.clock.now())
  }

  #problems() {
    const { store, host, names } = this.#dependencies
    const crowded = this.#full.list(this.#scope.clock.now())
    const ports = marked(store, 'endpoint', publisherMark(host))
      .filter(({ publications }) => publications.some(({ hostPort }) => crowded.includes(hostPort)))
      .map(({ id }) => displayName(id, names))
    return ports.length === 0 ? [] : [{ code: 'proxy-limit', ports } as const]
  }
}

function withoutZone(address: string): string {
  return address.replace(/%.*/, '')
}
