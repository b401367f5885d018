/**
 * The check of TLS server names in a datapath. A `track` action with `names` passes the connections whose ClientHello
 * has one of them. The datapath keeps all state. It sends the agent each packet that it does not pass, and the agent
 * continues from that state.
 */
import type { FlowKey } from '../packet/flow-key.ts'

/** What a server has sent on an opening connection. */
export interface ServerProgress {
  /** The sequence number of its first byte. */
  readonly start: number
  /** The number of its bytes. */
  readonly sent: number
}

/** A connection whose hello the server has not acknowledged yet. */
export interface Opening {
  readonly phase: 'opening'
  readonly isReset: boolean
  /** The sequence number of the client's SYN. */
  readonly initial: number
  /** Undefined until the server has acknowledged that SYN. */
  readonly server: ServerProgress | undefined
  /** The bytes of the hello that have passed, and the number of their segments. */
  readonly stream: Uint8Array
  readonly segments: number
  readonly isComplete: boolean
}

/** The state of a packet's connection. */
export type CheckedConnection =
  | Opening
  /**
   * `entry` is the one of its action's names that has allowed it, or undefined if that is not known any more. The name
   * that the client has sent is not stored, but it can be recognized.
   */
  | {
      readonly phase: 'verified'
      readonly entry: string | undefined
      hasSent(name: string): boolean
    }
  /** `accepted` means that the other end has opened it. `unchecked` also stands for no connection. */
  | { readonly phase: 'accepted' | 'unchecked' }

/** The name that a client has sent, and the one of an action's names that allows it. */
export interface AllowedName {
  readonly sent: string
  readonly entry: string
}

/** The connections of one zone to one server with one name. */
export interface SentName {
  readonly zone: number
  /** Has the addresses and the destination port. */
  readonly key: FlowKey
  readonly name: string
  readonly connections: number
  /** The milliseconds since the first and since the last connection. */
  readonly ageMs: number
  readonly idleMs: number
}

/** The agent's access to the check. Each `key` is that of a packet from the client. */
export interface ServerNames {
  /** `names` are those of the packet's action. */
  read(zone: number, key: FlowKey, names: readonly string[]): CheckedConnection
  /** Replaces the bytes of `before`, unless another packet has changed it. A complete hello has a `name`. */
  hold(
    zone: number,
    key: FlowKey,
    before: Opening,
    progress: { readonly stream: Uint8Array; readonly name: AllowedName | undefined },
  ): 'held' | 'changed' | 'full'
  /** Verifies a connection that was not checked. */
  verify(zone: number, key: FlowKey, name: AllowedName): void
  /** Replaces the entry of a verified connection. */
  setEntry(zone: number, key: FlowKey, entry: string): void
  /** Returns and clears the record, with the zones that have lost a part of it. It also frees abandoned hellos. */
  take(): { readonly sent: readonly SentName[]; readonly lost: readonly number[] }
}
