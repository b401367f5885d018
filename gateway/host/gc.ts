/**
 * Garbage collection of uplinks. An uplink is removed as soon as its last network is deleted. If the store
 * merely lacks many uplinks, it is probably a different or emptied store, so they stay until an operator
 * confirms.
 */
import type { Links } from '../../datapath/link.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { ChangeBatch, Reader } from '../../topology/store/store.ts'
import { isHostOnly, isServed, servedNetworks, uplinkOn, uplinksOfHost } from '../uplink/link.ts'
import { interfaceFor } from '../uplink/uplink.ts'
import { isUsedOn, routersServed } from '../uplink/usage.ts'
import { isContainerLink, isUplinkEnd } from './interface.ts'

/** Decides which unused uplinks may be removed. */
export class UplinkCollector {
  readonly #host: string
  readonly #deletionGuard: DeletionGuard
  /** The host ends of the uplinks whose networks were observed to be deleted. */
  readonly #removed = new Set<string>()

  constructor(host: string, deletionGuard: DeletionGuard) {
    this.#host = host
    this.#deletionGuard = deletionGuard
  }

  /** Records the uplinks that a commit may have made obsolete. */
  onChange({ changes }: ChangeBatch): void {
    // If this host's record disappears too, the store was lost and the networks were not deleted on purpose.
    const isLost = ({ kind, id, value }: ChangeBatch['changes'][number]) =>
      kind === 'host' && id === this.#host && value === undefined
    if (changes.some(isLost)) return
    for (const change of changes) {
      if (change.kind === 'uplink' && change.before?.host === this.#host)
        this.#removed.add(change.before.interface)
      if (change.kind !== 'network' || change.before === undefined) continue
      const { provider, router } = change.before
      if (!isServed(change.before) && !isHostOnly(change.before)) continue
      for (const routerId of [provider, router])
        if (routerId !== undefined) this.#removed.add(interfaceFor(this.#host, routerId))
    }
  }

  /**
   * Returns the host ends of the uplinks that appear unused but must be retained until an operator confirms. If none
   * was retained before, `routers` limits the search to those that have changed.
   */
  retained(reader: Reader, links: Links, routers?: Iterable<string>): ReadonlySet<string> {
    if (routers && [...routers].every((router) => this.#isAccountedFor(reader, links, router)))
      return new Set()
    const needed = new Set(
      [...routersServed(reader, this.#host)].map((router) => interfaceFor(this.#host, router)),
    )
    for (const name of needed) this.#removed.delete(name)
    const existing = new Set([
      ...uplinksOfHost(reader, this.#host).map((uplink) => uplink.interface),
      ...links.list().flatMap((link) => (isUplinkEnd(link) ? [link.name] : [])),
    ])
    for (const name of this.#removed) if (!existing.has(name)) this.#removed.delete(name)
    for (const { router, interface: name } of uplinksOfHost(reader, this.#host))
      if (!needed.has(name) && isKnown(reader, router)) this.#removed.add(name)
    const unproven = [...existing].filter((name) => !needed.has(name) && !this.#removed.has(name))
    const cause = { code: 'store-networks-missing', examples: unproven.slice(0, 3) } as const
    // Attached containers without any network in the store show that the store is wrong, however few they are.
    const doubtful =
      unproven.length > 0 &&
      reader.list('network').length === 0 &&
      links.list().some(isContainerLink)
    const removal = { gone: unproven.length, all: existing.size, cause, doubtful }
    return new Set(this.#deletionGuard.allows('uplinks', removal) ? [] : unproven)
  }

  /** Returns whether a router's uplink is needed, does not exist, or is certainly obsolete. */
  #isAccountedFor(reader: Reader, links: Links, router: string): boolean {
    const name = interfaceFor(this.#host, router)
    if (isUsedOn(reader, this.#host, router)) {
      this.#removed.delete(name)
      return true
    }
    return (
      this.#removed.has(name) ||
      isKnown(reader, router) ||
      (uplinkOn(reader, this.#host, router) ?? links.find(name)) === undefined
    )
  }
}

/** A store that has the networks of a router is not the wrong store, even if this host does not use them. */
function isKnown(reader: Reader, router: string): boolean {
  return servedNetworks(reader, router).length > 0
}
