/** A watcher that keeps the policy peers `host` and `internet` in step with the host's addresses and the networks. */
import createDebug from 'debug'
import type { HostEvent } from '../../datapath/link.ts'
import { isOfPolicy } from '../../topology/policy/ids.ts'
import type { Change } from '../../topology/store/store.ts'
import type { DriverContext } from '../context.ts'
import { hasHostPeers, hostAddressesOf, planHostPeers } from '../model/policy/host-peers.ts'
import { Poller } from '../poller.ts'

const log = createDebug('midonet:driver')

const limits = {
  /** The interval of periodic passes, which catch missed events. */
  passMs: 60_000,
  retryMs: 1_000,
} as const

/** Updates the peers of this host while a policy uses them. */
export class HostPeers {
  readonly #ready: Promise<DriverContext>
  readonly #poller = new Poller(() => this.#pass())
  #stopWatching: (() => void) | undefined

  constructor(ready: Promise<DriverContext>) {
    this.#ready = ready
  }

  start(): void {
    this.#poller.start()
  }

  stop(): void {
    this.#poller.stop()
    this.#stopWatching?.()
  }

  /** Schedules a pass if the host's addresses may have changed. */
  followLinks(events: readonly HostEvent[]): void {
    if (events.some(({ kind }) => kind === 'address' || kind === 'lost')) this.#poller.within(0)
  }

  async #pass(): Promise<number> {
    try {
      const { store, host, links } = await this.#ready
      if (!this.#poller.isStarted) return limits.passMs
      this.#stopWatching ??= store.watch(({ changes }) => {
        if (changes.some(affectsPeers)) this.#poller.within(0)
      })
      if (!hasHostPeers(store, host)) return limits.passMs
      const cidrs = hostAddressesOf(links)()
      if (planHostPeers(store, host, cidrs).length > 0)
        await store.transact((draft) => {
          for (const write of planHostPeers(draft, host, cidrs)) write(draft)
        })
      return limits.passMs
    } catch (error) {
      log('cannot update the policy peers of this host: %s', error)
      return limits.retryMs
    }
  }
}

function affectsPeers({ kind, id }: Change): boolean {
  return kind === 'network' || (kind === 'chain' && isOfPolicy(id))
}
