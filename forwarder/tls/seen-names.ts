/** The record of the TLS server names that containers have sent. A container chooses them, so it is bounded. */
import type { FlowKey } from '../../packet/flow-key.ts'
import { tupleOf } from '../observe/one-way.ts'

/** The limits of the record for one container. */
export const limits = {
  /** The records in one report. */
  records: 1_024,
  reportMs: 1_000,
  /** The different denials in one period. The list of flows has room for few. */
  denials: 32,
  periodMs: 300_000,
} as const

/** The connections of one container to one server with one name, since the last report. */
export interface SeenServerName {
  /** The id of the container's port. */
  readonly from: string
  /** The addresses are empty in an aggregated record, which replaces the records beyond the port's limit. */
  readonly src: string
  readonly dst: string
  readonly port: number
  /** In lower case. Empty if the connection has not started with a hello that names a valid server. */
  readonly name: string
  /** Set if the client has sent nothing that shows its protocol, as when a connection fails. */
  readonly isSilent?: true
  /** `observed` means that only observe mode has let the connections pass. */
  readonly verdict: 'allowed' | 'denied' | 'observed'
  /** The id of the denying rule. */
  readonly by?: string | undefined
  /** Set if another name would have been allowed. */
  readonly isByName?: boolean | undefined
  /** Set if the name is beyond the port's different denials in this period. */
  readonly isExcess?: boolean
  readonly connections: number
  /** The times on the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}

/** The decision of a list about a connection with a name. */
export interface NameVerdict {
  readonly kind: SeenServerName['verdict']
  /** The id of the denying rule. */
  readonly by?: string
  /** Whether another name would have been allowed. Otherwise the SYN has been recorded as a denial. */
  readonly isByName?: boolean
}

/** Some connections, and their times. */
type Counts = Pick<SeenServerName, 'connections' | 'firstMs' | 'lastMs'>

type Counted<Report> = { -readonly [Key in keyof Report]: Report[Key] }

/** Combines the connections of each report. */
export class SeenNames {
  readonly #now: () => number
  /** By port and connection. */
  #records = new Map<string, Map<string, Counted<SeenServerName>>>()
  /** The denials that each port has reported individually in the current period. */
  readonly #listed = new Map<string, Set<string>>()
  readonly #lost = new Set<string>()
  #periodEndMs = 0
  #nextMs = 0

  constructor(now: () => number) {
    this.#now = now
  }

  /** Records connections, by default one. `key` is a client's, and `sent` is undefined for a silent one. */
  note(
    from: string,
    key: FlowKey,
    sent: string | undefined,
    verdict: NameVerdict,
    counts: Counts = { connections: 1, firstMs: this.#now(), lastMs: this.#now() },
  ): void {
    const name = sent ?? ''
    const { src, dst, dstPort: port } = tupleOf(key)
    const records = this.#records.get(from) ?? new Map<string, Counted<SeenServerName>>()
    this.#records.set(from, records)
    const own = `${verdict.kind} ${dst} ${port} ${sent ?? '?'}`
    const id = records.has(own) || records.size < limits.records ? own : verdict.kind
    const record = records.get(id) ?? {
      from,
      ...(id === own ? { src, dst, port, name } : { src: '', dst: '', port: 0, name: '' }),
      ...(id === own && sent === undefined && { isSilent: true as const }),
      verdict: verdict.kind,
      by: verdict.by,
      isByName: verdict.isByName,
      isExcess: verdict.isByName === true && !this.#mayList(from, own),
      ...counts,
      connections: 0,
    }
    records.set(id, record)
    record.connections += counts.connections
    record.firstMs = Math.min(record.firstMs, counts.firstMs)
    record.lastMs = Math.max(record.lastMs, counts.lastMs)
  }

  /** Returns the records since the last call. Unless `isDue` is set, it does so at most once a second. */
  take(isDue = false): readonly SeenServerName[] {
    if (this.#records.size === 0 || (!isDue && this.#now() < this.#nextMs)) return none
    this.#nextMs = this.#now() + limits.reportMs
    const records = [...this.#records.values()].flatMap((own) => [...own.values()])
    this.#records = new Map()
    return records
  }

  /** Records that some connections of a port are missing. */
  noteLoss(port: string): void {
    this.#lost.add(port)
  }

  /** Returns and clears those ports. */
  takeLosses(): readonly string[] {
    if (this.#lost.size === 0) return none
    const losses = [...this.#lost]
    this.#lost.clear()
    return losses
  }

  #mayList(from: string, own: string): boolean {
    const nowMs = this.#now()
    if (nowMs >= this.#periodEndMs) {
      this.#listed.clear()
      this.#periodEndMs = nowMs + limits.periodMs
    }
    const listed = this.#listed.get(from) ?? new Set<string>()
    this.#listed.set(from, listed)
    if (listed.size < limits.denials) listed.add(own)
    return listed.has(own)
  }
}

const none: readonly never[] = []
