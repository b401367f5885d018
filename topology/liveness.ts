/**
 * The hosts that are dead. The containers of a host keep running while its agent is down, so an expired lease proves
 * nothing by itself. Each host therefore probes the kernels of those without a lease, and stores no result.
 */

import pMap from 'p-map'
import { Emitter } from '../runtime/emitter.ts'
import { idle } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import { referrers } from './referrers.ts'
import type { Store } from './store/store.ts'

const limits = { restMs: 3_000, concurrency: 64 } as const

/** Resolves with whether the kernel at an address responds within a few seconds. */
export type ProbeKernel = (address: string, signal: AbortSignal) => Promise<boolean>

/** What names and pools need to know about hosts. */
export type DeadHosts = Pick<Liveness, 'isDead' | 'changes'>

/** The view of one host. */
export class Liveness {
  /** Emits after a host has died or returned. */
  readonly changes = new Emitter()
  readonly #scope: Scope
  readonly #store: Store
  readonly #probe: ProbeKernel
  readonly #dead: Set<string>
  /** The hosts that count as dead since the start, and whose first probe has not ended. */
  readonly #presumed: Set<string>

  constructor(scope: Scope, store: Store, hostId: string, probe: ProbeKernel) {
    this.#scope = scope
    this.#store = store
    this.#probe = probe
    const withoutLease = () =>
      store
        .list('host')
        .flatMap(({ id }) => (id === hostId || store.get('hostAlive', id) ? [] : id))
    // A live kernel corrects this at once, whereas a dead one would get its names back for seconds.
    this.#dead = new Set(withoutLease())
    this.#presumed = new Set(this.#dead)
    const forgetReturned = () => {
      const suspects = withoutLease()
      for (const host of this.#dead) if (!suspects.includes(host)) this.#set(host, false)
    }
    scope.watch({
      name: 'host-leases',
      source: store,
      handle: ({ changes }) => changes.some(isOfHost) && forgetReturned(),
      resync: forgetReturned,
    })
    scope.loop({
      name: 'host-liveness',
      triggers: [onStore(store, isOfHost)],
      pass: async () => {
        await pMap(withoutLease(), (host) => this.responds(host), {
          concurrency: limits.concurrency,
        })
        return withoutLease().length === 0 ? idle : limits.restMs
      },
    })
  }

  /** Returns whether a host's lease has expired and its kernel has not answered the last probe. */
  readonly isDead = (host: string): boolean => this.#dead.has(host)

  /** Returns whether `isDead` is only an assumption of a starting agent. That ends within a few seconds. */
  readonly isPresumedDead = (host: string): boolean => this.#presumed.has(host)

  /** Probes a host's kernel at the ends of its tunnels. Rejects if this host cannot send a probe. */
  async responds(host: string): Promise<boolean> {
    const { signal } = this.#scope
    const ends = referrers(this.#store, 'zoneMember', 'host', host)
    const results = await Promise.all(
      ends.map(({ address }) => this.#probe(address, signal)),
    ).catch((error: unknown) => {
      if (this.#presumed.has(host)) this.#set(host, false)
      throw error
    })
    const responds = results.includes(true)
    if (!signal.aborted) this.#set(host, !responds && !this.#store.get('hostAlive', host))
    return responds
  }

  #set(host: string, isDead: boolean): void {
    this.#presumed.delete(host)
    if (isDead === this.#dead.has(host)) return
    if (isDead) this.#dead.add(host)
    else this.#dead.delete(host)
    this.changes.emit()
  }
}

function isOfHost({ kind }: { readonly kind: string }): boolean {
  return kind === 'host' || kind === 'hostAlive'
}
