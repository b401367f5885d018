/**
 * Name resolution for Podman's containers, which are CNI attachments with stored names. netavark starts no DNS
 * server for a plugin's network and does not pass `--dns` to the plugin. The containers therefore keep the DNS
 * servers that Podman configures, or a policy's proxy. Only their queries for container names are redirected to the
 * agent.
 */

import { setImmediate } from 'node:timers/promises'
import { podmanDomain } from '../../names/podman.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import type { Revision } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { DriverState } from '../context.ts'
import { DriverError } from '../error.ts'
import type { Sandboxes } from '../sandboxes.ts'
import { NameOwners } from './owners.ts'
import { fromAnyServer } from './redirect.ts'
import { NameServer, type NameTable } from './server.ts'
import { affectsVipNames, type ServedVip, servedVipsOn, vipTableOf } from './vip-names.ts'

/** Intervals and size limits of the name resolution. */
export const limits = {
  /** The delay between a change and the next pass. */
  changeMs: 50,
  /** The interval of periodic passes, which release the namespaces that were removed without DEL. */
  passMs: 10_000,
  /** The delay after a pass in which a server has failed. */
  retryMs: 1_000,
  /** How long a new container waits until the other local containers can resolve it. */
  othersMs: 2_000,
  /** The maximum number of containers with names on a bridge. */
  containers: 1_000,
} as const

/** An attachment that has names. */
interface Member {
  readonly endpoint: Endpoint
  readonly network: Network
  readonly bridge: string
  readonly names: readonly string[]
}

/** The attachments with names at one revision of the store. */
interface Directory {
  readonly revision: Revision
  readonly ids: ReadonlySet<string>
  readonly byBridge: ReadonlyMap<string, readonly Member[]>
  readonly vips: ReadonlyMap<string, readonly ServedVip[]>
  /** This host's attachments by the path of their network namespace. */
  readonly bySandbox: ReadonlyMap<string, readonly Member[]>
}

/** Runs DNS servers in the namespaces of this host's attachments that have names. */
export class AttachmentNames {
  readonly #scope: Scope
  readonly #state: DriverState
  readonly #sandboxes: Sandboxes
  readonly #liveness: DeadHosts
  /** The servers by namespace path: one for IPv4, followed by one for IPv6 if the container has used IPv6. */
  readonly #servers = new Map<string, NameServer[]>()
  readonly #locks = new KeyedMutex()
  readonly #findings: Findings
  readonly #loop: Loop
  #directory: Directory | undefined

  constructor(scope: Scope, state: DriverState, sandboxes: Sandboxes, liveness: DeadHosts) {
    this.#liveness = liveness
    this.#scope = scope
    this.#state = state
    this.#sandboxes = sandboxes
    this.#findings = scope.findings()
    this.#loop = scope.loop({
      name: 'attachment-names',
      // A pass reads all names, so the starts and stops of Docker's containers must not cause one.
      triggers: [
        onEvent(liveness.changes, () => {
          this.#directory = undefined
          return true
        }),
        onStore(
          state.store,
          (change) =>
            change.kind === 'dockerName'
              ? this.#matters(change.id)
              : this.#servers.size > 0 && affectsVipNames(change),
          limits.changeMs,
        ),
      ],
      pass: () => this.#pass(),
    })
    scope.onClose(() => {
      for (const sandbox of this.#servers.keys()) this.#close(sandbox)
    })
  }

  /** Serves a new attachment, and announces it to the local containers. @throws DriverError code `NOT_READY` */
  async serve(sandbox: string): Promise<void> {
    await this.#update(sandbox).catch((error) => {
      const what = `midonet: cannot serve container names in ${sandbox}: ${errorMessage(error)}`
      const remedy = 'check that the agent can run nft, or create the network with --disable-dns'
      throw new DriverError('NOT_READY', `${what}; ${remedy}`)
    })
    // The pass continues after the timeout.
    await orAfter(limits.othersMs, this.#loop.run(), undefined, this.#scope.clock)
  }

  /** Returns whether the names of an endpoint, which may have been deleted, are or were those of an attachment. */
  #matters(id: string): boolean {
    return (
      this.#state.store.get('endpoint', id)?.cni !== undefined ||
      this.#directory?.ids.has(id) === true
    )
  }

  async #pass(): Promise<number> {
    const { bySandbox, byBridge } = this.#read()
    let failure: Problem | undefined
    let entries = 0
    for (const sandbox of new Set([...bySandbox.keys(), ...this.#servers.keys()])) {
      const own = bySandbox.get(sandbox) ?? []
      for (const { bridge } of own) entries = Math.max(entries, byBridge.get(bridge)?.length ?? 0)
      await this.#update(sandbox).catch((error) => {
        const container = own[0]?.names[0]
        if (container !== undefined)
          failure ??= { code: 'dns-server-failed', container, reason: errorMessage(error), sandbox }
      })
      await setImmediate()
    }
    const limit = limits.containers
    const excess =
      entries > limit ? ({ code: 'dns-entry-limit', limit, entries } as const) : undefined
    this.#findings.set([failure, excess])
    if (failure !== undefined) return limits.retryMs
    return this.#servers.size === 0 ? idle : limits.passMs
  }

  /** Brings the servers of a namespace up to date. Rejects if the namespace is missing or nft fails. */
  #update(sandbox: string): Promise<void> {
    return this.#locks.take(sandbox, async () => {
      const directory = this.#read()
      const own = directory.bySandbox.get(sandbox) ?? []
      let isInUse = false
      try {
        // A socket keeps its namespace alive, so it must be closed when the path is gone.
        this.#sandboxes.enter(sandbox, () => undefined)
        isInUse = own.length > 0
        const names = tableOf(directory, own)
        for (const server of this.#serversOf(sandbox, own)) await server.serve(names)
      } finally {
        if (!isInUse || this.#scope.signal.aborted) this.#close(sandbox)
      }
    })
  }

  #serversOf(sandbox: string, own: readonly Member[]): readonly NameServer[] {
    const create = (family: 4 | 6) =>
      new NameServer(this.#sandboxes, sandbox, fromAnyServer(family))
    const servers = this.#servers.get(sandbox) ?? [create(4)]
    if (own.some(({ endpoint }) => endpoint.address6 !== undefined)) servers[1] ??= create(6)
    this.#servers.set(sandbox, servers)
    return servers
  }

  #close(sandbox: string): void {
    for (const server of this.#servers.get(sandbox) ?? []) server.close()
    this.#servers.delete(sandbox)
  }

  #read(): Directory {
    const { store, host } = this.#state
    if (this.#directory?.revision === store.revision) return this.#directory
    const members = store.list('dockerName').flatMap(({ id, names, withoutDns }): Member[] => {
      const endpoint = withoutDns ? undefined : store.get('endpoint', id)
      const network = endpoint?.cni && store.get('network', endpoint.network)
      return endpoint && network ? [{ endpoint, network, bridge: network.bridge, names }] : []
    })
    const local = members.filter(({ endpoint }) => endpoint.host === host)
    this.#directory = {
      revision: store.revision,
      ids: new Set(members.map(({ endpoint }) => endpoint.id)),
      byBridge: new Map(
        [...groupBy(members, ({ bridge }) => bridge)].map(([bridge, attached]) => [
          bridge,
          withoutWithdrawn(attached, new NameOwners(store, bridge, this.#liveness.isDead)),
        ]),
      ),
      vips: new Map(
        [...new Set(local.map(({ bridge }) => bridge))].map((bridge) => [
          bridge,
          servedVipsOn(store, bridge).slice(0, limits.containers),
        ]),
      ),
      bySandbox: groupBy(local, ({ endpoint }) => endpoint.cni?.netns ?? ''),
    }
    return this.#directory
  }
}

function withoutWithdrawn(members: readonly Member[], owners: NameOwners): readonly Member[] {
  return members.map((member) => ({
    ...member,
    names: member.names.filter((name) => !owners.isWithdrawn(name, member.endpoint.host)),
  }))
}

/** Returns the addresses on a container's bridges by `NAME` and by `NAME.dns.podman`. VIPs also have `NAME.NETWORK`. */
function tableOf({ byBridge, vips }: Directory, own: readonly Member[]): NameTable {
  const table = new Map<string, string[]>()
  for (const bridge of new Set(own.map((network) => network.bridge)))
    for (const { endpoint, names } of byBridge.get(bridge)?.slice(0, limits.containers) ?? []) {
      const addresses = addressesOfEndpoint(endpoint)
      for (const name of new Set(names.map((name) => name.toLowerCase())))
        for (const key of [name, `${name}.${podmanDomain}`])
          table.set(key, [...(table.get(key) ?? []), ...addresses])
    }
  const networks = own.map(({ bridge, network }) => ({
    domains: [podmanDomain, ...(network.cni ? [network.cni.name] : [])],
    vips: vips.get(bridge) ?? [],
    // An attachment has no project, and is never a member.
    namesakesOf: (name: string) => (table.has(name) ? [{ project: undefined }] : []),
  }))
  return new Map([...table, ...vipTableOf(networks, undefined)])
}
