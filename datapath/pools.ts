/** The pools of load balancers in a datapath. */
import type { ConnectionTuple } from '../packet/connection.ts'
import type { PoolChoice } from '../packet/ct.ts'

/** A member that accepts new connections. The address is stored as in a flow key, and port 0 keeps the client's. */
export interface PoolTarget {
  readonly address: Uint32Array
  readonly port: number
}

/** The content of a pool. */
export interface PoolTable {
  /** The members by their numbers, which must not change while a member exists. */
  readonly members: ReadonlyMap<number, PoolTarget>
  /** The member for each value of the hash. */
  readonly slots: Uint32Array
}

/** The member of a client. */
export interface Affinity {
  readonly pool: number
  readonly client: Uint32Array
  readonly member: number
}

/** The agent's access to the pools. */
export interface Pools {
  /** Whether further clients get no affinity. */
  readonly isFull: boolean
  /** Adds, replaces or removes a pool. @throws DatapathError `ENOSPC` */
  set(id: number, table: PoolTable | undefined): void
  /** Returns the ids of all pools, including those of a previous agent. */
  ids(): readonly number[]
  /** Returns the number of the member that a new connection would get, without changing any state. */
  predict(choice: PoolChoice, table: PoolTable, tuple: ConnectionTuple): number | undefined
  affinities(): Iterable<Affinity>
  /** Adds an affinity, if there is room and the client has none. */
  addAffinity(affinity: Affinity): void
  /** Removes the affinities without a new connection for `idleMs`, if room is becoming short. */
  sweep(idleMs: number): void
}
