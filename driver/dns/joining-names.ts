/**
 * The names of containers at the time of Join, so that a policy allows a new container's first connection. Docker
 * passes no name to a driver and cannot inspect a starting container. It does list the endpoint with the container's
 * name, and the aliases are in the container's file. Any name that is missed here arrives with the next name sync.
 */
import { orAfter } from '../../runtime/wait.ts'
import { errorMessage } from '../../text/error.ts'
import type { DockerName, Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { DriverState } from '../context.ts'
import type { DockerClient } from '../engine/docker.ts'
import { readStoredContainer } from '../engine/named-container.ts'
import { isNearPolicy, networksAround } from '../model/policy/peers.ts'
import { namesToStore } from './registry.ts'

const limits = {
  /** How long Join waits for Docker. */
  waitMs: 1_500,
} as const

/** Looks up the names of the local endpoints that a policy may need. */
export class JoiningNames {
  readonly #docker: DockerClient
  /** Returns Docker's container directory. */
  readonly #folder: () => string
  /** The number of lookups that have exceeded `limits.waitMs` and are still pending. */
  #overdue = 0

  constructor(docker: DockerClient, folder: () => string) {
    this.#docker = docker
    this.#folder = folder
  }

  /** Returns the names that the store lacks on a network and on its neighbors. Never rejects. */
  async find(context: DriverState, network: Network): Promise<readonly DockerName[]> {
    // At boot, Docker starts containers before it serves requests.
    if (this.#overdue > 0 || !isNearPolicy(context.store, network)) return []
    const around = networksAround(context.store, network).filter(({ cni }) => cni === undefined)
    const findOn = (one: Network) =>
      this.#findOn(context, one).catch((error) => {
        context.warn(
          `the names on network ${one.id} are stored only after the start of a container: ${errorMessage(error)}`,
        )
        return []
      })
    const lookup = Promise.all(around.map(findOn))
    const names = await orAfter(limits.waitMs, lookup, undefined)
    if (names !== undefined) return names.flat()
    this.#overdue++
    void lookup.then(() => this.#overdue--)
    return []
  }

  async #findOn({ store, host }: DriverState, { id }: Network): Promise<readonly DockerName[]> {
    const unnamed = referrers(store, 'endpoint', 'network', id)
      .filter(
        (one) => one.host === host && (store.get('dockerName', one.id)?.names.length ?? 0) < 2,
      )
      .map((one) => one.id)
    const found = unnamed.length > 0 ? await this.#docker.owners(id, unnamed) : undefined
    if (found === undefined) return []
    const names = found.owners.map(({ endpoint, name, container }) => ({
      id: endpoint,
      host,
      names: namesToStore(this.#aliasesOf(container, name, id, found.name) ?? [name]),
    }))
    const network = { id, host, names: namesToStore([found.name]) }
    return [...(store.get('dockerName', id) ? [] : [network]), ...names].filter(
      (one) => one.names.length > 0,
    )
  }

  #aliasesOf(container: string | undefined, name: string, network: string, networkName: string) {
    try {
      const { networks = [] } = container ? readStoredContainer(this.#folder(), container) : {}
      const names = networks.find((one) => one.id === network || one.name === networkName)?.names
      return names?.[0] === name ? names : undefined
    } catch {
      // Docker is rewriting the file. The aliases then arrive with the next name sync.
      return undefined
    }
  }
}
