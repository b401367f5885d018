/** The reference model of a datapath's pools. */
import { chooseMember } from '../../datapath/nat-choice.ts'
import type { Affinity, Pools, PoolTable } from '../../datapath/pools.ts'
import { addressOf6 } from '../../packet/address6.ts'
import type { ConnectionTuple } from '../../packet/connection.ts'
import type { NatRange, PoolChoice } from '../../packet/ct.ts'

/** Pools without limits. */
export class MemoryPools implements Pools {
  readonly isFull = false
  readonly #tables = new Map<number, PoolTable>()
  readonly #affinities = new Map<string, Affinity>()

  /** Returns the destination of a new connection, and records the affinity. */
  choose(choice: PoolChoice, tuple: ConnectionTuple, isIpv6: boolean): NatRange | undefined {
    const table = this.#tables.get(choice.id)
    const member = (table && this.predict(choice, table, tuple)) ?? -1
    const target = table?.members.get(member)
    if (target === undefined) return undefined
    if (choice.isSticky)
      this.#affinities.set(`${choice.id} ${tuple.src}`, {
        pool: choice.id,
        client: tuple.src,
        member,
      })
    const [a = 0, b = 0, c = 0, d = 0] = target.address
    const address = isIpv6 ? addressOf6([a, b, c, d]) : a
    const ports = { firstPort: target.port, lastPort: target.port }
    return { side: 'dst', firstAddress: address, lastAddress: address, ...ports }
  }

  set(id: number, table: PoolTable | undefined): void {
    if (table === undefined) this.#tables.delete(id)
    else this.#tables.set(id, table)
  }

  ids(): readonly number[] {
    return [...this.#tables.keys()]
  }

  predict(choice: PoolChoice, table: PoolTable, tuple: ConnectionTuple): number | undefined {
    const affinityOf = (client: Uint32Array) =>
      this.#affinities.get(`${choice.id} ${client}`)?.member
    return chooseMember(affinityOf, choice, table, tuple)
  }

  affinities(): Iterable<Affinity> {
    return this.#affinities.values()
  }

  addAffinity(affinity: Affinity): void {
    const name = `${affinity.pool} ${affinity.client}`
    if (!this.#affinities.has(name)) this.#affinities.set(name, affinity)
  }

  sweep(): void {}
}
