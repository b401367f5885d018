/** Keeps the datapath's pools equal to those of the topology. */
import { DatapathError } from '../../datapath/datapath.ts'
import type { Pools, PoolTable } from '../../datapath/pools.ts'
import type { PoolChoice } from '../../packet/ct.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { ipDstWord, ipSrcWord, portsWord, tpPorts } from '../../packet/key-fields.ts'
import type { Problem } from '../../problems/index.ts'
import type { VirtualBalancer, VirtualMember, VirtualVip } from '../../simulator/device/balancer.ts'
import { divideSlots, numberOf } from './slots.ts'

interface Written {
  readonly vip: VirtualVip
  readonly fingerprint: string
  readonly table: PoolTable
}

/** The pools that this host has written. */
export class PoolWriter {
  readonly #pools: Pools
  readonly #written = new Map<number, Written>()
  /** The addresses of the VIPs whose pool has not fitted. */
  #failed: string[] = []

  constructor(pools: Pools) {
    this.#pools = pools
  }

  get problems(): readonly Problem[] {
    return [
      ...(this.#failed.length > 0
        ? [{ code: 'pool-table-full', vips: this.#failed } as const]
        : []),
      ...(this.#pools.isFull ? [{ code: 'persistence-limit' } as const] : []),
    ]
  }

  /** Writes the pools that have changed, and removes those that it has written and that no balancer has any more. */
  write(balancers: readonly VirtualBalancer[]): void {
    const wanted = new Map(
      balancers.flatMap((balancer) =>
        balancer.vips.map((vip) => [vip.pool.id, { balancer, vip }] as const),
      ),
    )
    for (const id of this.#written.keys()) {
      if (wanted.has(id)) continue
      this.#pools.set(id, undefined)
      this.#written.delete(id)
    }
    const isRetry = this.#failed.length > 0
    this.#failed = []
    for (const [id, { balancer, vip }] of wanted) {
      const before = this.#written.get(id)
      const table = this.#tableOf(balancer, vip, before)
      try {
        if (isRetry || table !== before?.table) this.#pools.set(id, table)
      } catch (error) {
        if (!(error instanceof DatapathError) || error.code !== 'ENOSPC') throw error
        this.#failed.push(vip.addressText)
      }
    }
  }

  /** Removes the pools of a previous agent that the topology lacks. */
  removeUnknown(): void {
    for (const id of this.#pools.ids()) if (!this.#written.has(id)) this.#pools.set(id, undefined)
  }

  #tableOf(balancer: VirtualBalancer, vip: VirtualVip, before: Written | undefined): PoolTable {
    if (before?.vip === vip) return before.table
    const { available, pool } = vip
    const described = available.map(({ seed, addressText, port, share }) => [
      seed,
      addressText,
      port,
      share,
    ])
    const fingerprint = `${pool.bits} ${described}`
    const targetOf = (member: VirtualMember) =>
      [numberOf(member), { address: balancer.wordsOf(member.address), port: member.port }] as const
    const table =
      before?.fingerprint === fingerprint
        ? before.table
        : { members: new Map(available.map(targetOf)), slots: divideSlots(available, pool.bits) }
    this.#written.set(pool.id, { vip, fingerprint, table })
    return table
  }

  /** Returns the id of the member that the datapath would choose for a new connection. */
  memberFor(pool: PoolChoice, key: FlowKey): string | undefined {
    const table = this.#written.get(pool.id)?.table
    const ends = { src: key.slice(ipSrcWord, ipDstWord), dst: key.slice(ipDstWord, portsWord) }
    const number = table && this.#pools.predict(pool, table, { ...ends, ports: tpPorts(key) })
    return this.#written.get(pool.id)?.vip.available.find((member) => numberOf(member) === number)
      ?.id
  }

  /** Copies the affinities of flow state to the datapath. Of an IPv6 client, flow state has only a hash. */
  importAffinities(balancer: VirtualBalancer | undefined): void {
    for (const vip of balancer?.vips ?? []) {
      const numbers = new Map(vip.members.map((member) => [member.id, numberOf(member)]))
      for (const stick of vip.sticks()) {
        const member = numbers.get(stick.member)
        const client = Uint32Array.of(stick.client, 0, 0, 0)
        if (member !== undefined) this.#pools.addAffinity({ pool: vip.pool.id, client, member })
      }
    }
  }

  /** The reverse of `importAffinities`. */
  exportAffinities(balancer: VirtualBalancer | undefined, nowMs: number): void {
    for (const vip of balancer?.vips.filter(({ isSticky }) => isSticky) ?? []) {
      const ids = new Map(vip.members.map((member) => [numberOf(member), member.id]))
      for (const { pool, client, member } of this.#pools.affinities()) {
        const id = pool === vip.pool.id ? ids.get(member) : undefined
        if (id !== undefined) vip.stick(client[0] ?? 0, id, nowMs)
      }
    }
  }
}
