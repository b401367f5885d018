/** Writes down which containers have given their interface another MAC address. */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { changeMac } from '../../driver/model/endpoint.ts'
import { formatMac } from '../../packet/address.ts'
import type { ChangedMac } from '../../simulator/walk/effect.ts'
import { errorMessage } from '../../text/error.ts'
import type { Store } from '../../topology/store/store.ts'

const log = createDebug('midonet:facts')

/** A container may change it as often as it likes; the store hears of it at these intervals. */
const pauseMs = 250

export class MacWriter {
  readonly #store: Store
  /** By port; the last one counts. */
  readonly #waiting = new Map<string, ChangedMac>()
  #isWriting = false
  #isClosed = false

  constructor(store: Store) {
    this.#store = store
  }

  add(change: ChangedMac): void {
    this.#waiting.set(change.port, change)
    if (!this.#isWriting) void this.#write()
  }

  close(): void {
    this.#isClosed = true
  }

  async #write(): Promise<void> {
    this.#isWriting = true
    while (this.#waiting.size > 0 && !this.#isClosed) {
      const changes = [...this.#waiting.values()]
      this.#waiting.clear()
      for (const change of changes) await this.#writeOne(change)
      await sleep(pauseMs)
    }
    this.#isWriting = false
  }

  /** One that is another station's is refused, and the container's affair. */
  async #writeOne({ port, from, to }: ChangedMac): Promise<void> {
    try {
      await this.#store.transact((draft) => changeMac(draft, port, formatMac(from), formatMac(to)))
      log('port %s: the interface has %s now', port, formatMac(to))
    } catch (error) {
      log('port %s: %s', port, errorMessage(error))
    }
  }
}
