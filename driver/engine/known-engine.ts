/**
 * The identity of the Docker Engine that created this host's networks. A different engine, for example after
 * a reinstallation or a change of socket, lists none of them, which does not prove that they were deleted.
 */

import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import { referrers } from '../../topology/referrers.ts'
import type { DriverState } from '../context.ts'
import type { DockerNetwork } from './docker.ts'
import type { DockerEngine } from './docker-swarm.ts'

/** The persisted id of this host's Docker Engine. */
export class KnownEngine {
  readonly #file: StateFile
  #id: string | undefined

  /** `file` persists the id. */
  constructor(scope: Scope, file: string) {
    this.#file = StateFile.ofText(scope, {
      name: 'docker-engine-id',
      what: 'the id of the Docker Engine',
      file,
      load: (text) => {
        this.#id ??= text?.trim() || undefined
      },
      content: () => `${this.#id}\n`,
    })
  }

  /** Whether an agent with this state directory may have reached an engine. */
  get mayExist(): boolean {
    return !this.#file.isLoaded || this.#id !== undefined
  }

  /** Returns whether the id matches, or no id is recorded yet. */
  mayBe(id: string): boolean {
    return !this.mayExist || this.#id === id
  }

  /** Returns whether the id matches the recorded id. */
  is(id: string): boolean {
    return this.#id === id
  }

  /** Records the id. If the file cannot be written, the id is still kept in memory. */
  remember(id: string): void {
    if (id === this.#id || id === '') return
    this.#id = id
    this.#file.saveNow()
  }
}

/** Returns the objects that this host's Docker created, which reconciliation could delete. */
export function localObjects({ store, host }: Pick<DriverState, 'store' | 'host'>) {
  const all = store.list('network')
  const networks = all.filter(({ cni }) => cni === undefined)
  const cniPools = new Set(all.flatMap(({ cni }) => cni?.pools ?? []))
  const addresses = store.list('address').filter((address) => (address.host ?? host) === host)
  const used = new Set(addresses.map(({ pool }) => pool))
  return {
    local: networks.filter((network) => network.swarm !== true && (network.host ?? host) === host),
    swarm: networks.filter((network) => network.swarm === true),
    endpoints: referrers(store, 'endpoint', 'host', host).filter(({ cni }) => cni === undefined),
    pools: store.list('pool').filter(({ id }) => used.has(id) && !cniPools.has(id)),
  }
}

/**
 * Returns whether an engine with a different id is nevertheless this host's engine, because it lists an
 * object that only that engine can have. The id changes when Docker's data is restored without the id file.
 */
export function isRecognized(
  made: ReturnType<typeof localObjects>,
  { swarm }: DockerEngine,
  networks: readonly DockerNetwork[],
): boolean {
  const ids = new Set(networks.flatMap(({ id, endpoints }) => [id, ...endpoints.map((e) => e.id)]))
  const own = [...made.local, ...made.endpoints]
  if (own.length > 0) return own.some(({ id }) => ids.has(id))
  const subnets = new Set(networks.flatMap((network) => network.subnets))
  if (made.pools.length > 0) return made.pools.some(({ subnet }) => subnets.has(subnet))
  return swarm !== 'all' || made.swarm.length === 0 || made.swarm.some(({ id }) => ids.has(id))
}
