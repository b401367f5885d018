/** The connections of one container whose TLS server name the agent reads. A simulation only looks them up. */

import { etherTypeIpv4, etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { createKey, type FlowKey, word, writeField } from '../../packet/flow-key.ts'
import {
  etherType,
  etherTypeWord,
  ipDstWord,
  ipSrcWord,
  portsWord,
} from '../../packet/key-fields.ts'
import { stateTag, type Tag } from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'
import type { Handshake } from './tls-handshake.ts'

/** The side of a connection that has sent a packet. */
export type TlsSide = 'client' | 'server'

/** The progress of one connection. */
export interface TlsConnection {
  /** The client's address, the server's address and the ports, as the words of a flow key. */
  readonly id: string
  /** The key of the SYN. For a connection of the previous agent, it has only the addresses and ports. */
  readonly key: FlowKey
  /** Whether a flow may be installed for that key. */
  isInstallable: boolean
  /** Whether only observe mode has let the SYN pass. */
  isObserved: boolean
  readonly tag: Tag
  readonly serverTag: Tag
  /** While a connection is `opening`, the agent sees all its packets. */
  phase: 'opening' | 'verified' | 'denied'
  /** Known after the hello. It is empty if an unchecked entry has allowed a connection that has none. */
  name: string | undefined
  /** Undefined once the connection is verified. */
  handshake: Handshake | undefined
  /** The time of the SYN, or of the last new bytes of the hello. */
  lastMs: number
  /** The time at which it was first found closed. */
  closedMs: number | undefined
}

/** The table of one port. */
export class TlsConnections {
  /** The number of bytes that the handshakes keep. */
  heldBytes = 0
  /** The number of connections so far, in observe mode. */
  opened = 0
  /** Whether the port is in observe mode. The table then has only the connections whose hello is still to come. */
  readonly isPassive: boolean
  /** The tag of the flows that depend on whether a passive table is empty. */
  readonly tag: Tag
  readonly #seed: number
  /** The longest-unexamined first. */
  readonly #entries = new Map<string, TlsConnection>()
  /** The number of connections to each server, by `serverTag`. */
  readonly #servers = new Map<Tag, number>()

  constructor(port: string, isPassive: boolean) {
    this.isPassive = isPassive
    this.#seed = hashText(port)
    this.tag = stateTag(this.#seed, 0, 0, 0)
  }

  get size(): number {
    return this.#entries.size
  }

  entries(): IterableIterator<TlsConnection> {
    return this.#entries.values()
  }

  find(key: FlowKey, sender: TlsSide): TlsConnection | undefined {
    return this.#entries.get(idOf(key, sender))
  }

  hasServer(serverTag: Tag): boolean {
    return this.#servers.has(serverTag)
  }

  /** Returns the tag of the flows of a packet's connection. */
  tagOf(key: FlowKey, sender: TlsSide): Tag {
    return stateTag(this.#seed, 1, fold(key, serverWord(sender)), portsOf(key, sender))
  }

  /** Returns the tag of the flows that depend on whether a packet's server has any connection. */
  serverTagOf(key: FlowKey, sender: TlsSide): Tag {
    return stateTag(this.#seed, 2, fold(key, serverWord(sender)), portsOf(key, sender) >>> 16)
  }

  /** Returns a new connection, which is not in the table yet. */
  create(key: FlowKey, handshake: Handshake | undefined, lastMs: number): TlsConnection {
    return {
      id: idOf(key, 'client'),
      key,
      isInstallable: false,
      isObserved: false,
      tag: this.tagOf(key, 'client'),
      serverTag: this.serverTagOf(key, 'client'),
      phase: 'opening',
      name: undefined,
      handshake,
      lastMs,
      closedMs: undefined,
    }
  }

  /** Adds a connection, and returns the tags of the flows that would hide its packets. */
  add(entry: TlsConnection): readonly Tag[] {
    const tags = this.isPassive ? [entry.tag] : []
    const count = this.#servers.get(entry.serverTag) ?? 0
    if (this.isPassive && this.size === 0) tags.push(this.tag)
    if (count === 0) tags.push(entry.serverTag)
    this.#servers.set(entry.serverTag, count + 1)
    this.#entries.set(entry.id, entry)
    return tags
  }

  remove({ id, serverTag }: TlsConnection): void {
    if (!this.#entries.delete(id)) return
    const left = (this.#servers.get(serverTag) ?? 1) - 1
    if (left > 0) this.#servers.set(serverTag, left)
    else this.#servers.delete(serverTag)
  }

  /** Returns the longest-unexamined connection, and makes it the last. */
  rotate(): TlsConnection | undefined {
    const [first] = this.#entries.values()
    if (first === undefined) return undefined
    this.#entries.delete(first.id)
    this.#entries.set(first.id, first)
    return first
  }
}

/** Returns the id of a packet's connection. */
export function idOf(key: FlowKey, sender: TlsSide): string {
  const server = serverWord(sender)
  const client = ipSrcWord + ipDstWord - server
  const ports = portsOf(key, sender)
  if (etherType(key) !== etherTypeIpv6) return `${key[client]},${key[server]},${ports}`
  return `${key.subarray(client, client + 4)},${key.subarray(server, server + 4)},${ports}`
}

/** Returns a key with the addresses and ports of a connection, or undefined if the id is not valid. */
export function keyOfId(id: string): FlowKey | undefined {
  const words = id.split(',').map(Number)
  const size = (words.length - 1) / 2
  if ((size !== 1 && size !== 4) || words.some((word) => word !== word >>> 0)) return undefined
  const key = createKey()
  key[etherTypeWord] = size === 1 ? etherTypeIpv4 : etherTypeIpv6
  writeField(key, 'ipProto', protoTcp)
  key.set(words.slice(0, size), ipSrcWord)
  key.set(words.slice(size, -1), ipDstWord)
  key.set(words.slice(-1), portsWord)
  return key
}

function serverWord(sender: TlsSide): number {
  return sender === 'client' ? ipDstWord : ipSrcWord
}

/** Returns the client's port, and the server's port in the high 16 bits. */
function portsOf(key: FlowKey, sender: TlsSide): number {
  const ports = word(key, portsWord)
  return sender === 'client' ? ports : ((ports >>> 16) | (ports << 16)) >>> 0
}

function fold(key: FlowKey, at: number): number {
  return word(key, at) ^ word(key, at + 1) ^ word(key, at + 2) ^ word(key, at + 3)
}
