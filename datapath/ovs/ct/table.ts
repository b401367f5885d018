/** Access to single entries of the netfilter connection table (linux/netfilter/nfnetlink_conntrack.h). */
import { readU32 } from '../../../packet/bytes.ts'
import { DatapathError } from '../../datapath.ts'
import {
  decodeAttributes,
  findAttribute,
  flag,
  NetlinkError,
  NetlinkSocket,
  type PayloadWriter,
} from '../../linux/netlink.ts'
import { type Entry, nameEntry, readEntry, type Tuple, writeEntry } from './entry.ts'

/** NETLINK_NETFILTER */
export const netfilterProtocol = 12
/** NFNL_SUBSYS_CTNETLINK, and enum cntl_msg_types. */
export const tableMessage = { create: 0x100, get: 0x101, remove: 0x102, stats: 0x105 } as const
/** CTA_STATS_GLOBAL_ENTRIES */
const entriesAttr = 1
/** struct nfgenmsg, of no family. */
const anyFamily = new Uint8Array(4)
const messageHeader = 16

/** The table of the thread's network namespace. All methods throw DatapathError. */
export class ConntrackTable {
  readonly #socket = new NetlinkSocket(netfilterProtocol)

  /** Returns MidoNet's entry that has this tuple in either direction. */
  get(zone: number, tuple: Tuple): Entry | undefined {
    const payload = nameEntry(zone, tuple).finish()
    const [reply] =
      attempt(['ENOENT'], () =>
        this.#socket.query('find a connection', tableMessage.get, payload),
      ) ?? []
    if (reply === undefined) return undefined
    // The payload is a view of the message.
    const { buffer, byteOffset } = reply.payload
    return readEntry(new Uint8Array(buffer), byteOffset - messageHeader)
  }

  /** Creates an entry. Returns false if one of its tuples is taken or the table is full. */
  create(entry: Entry): boolean {
    const flags = flag.create | flag.exclusive
    return this.request('create a connection', tableMessage.create, flags, writeEntry(entry), [
      'EEXIST',
      'ENOMEM',
    ])
  }

  /** Changes an entry. An entry that has expired or seen a reply in the meantime is left alone. */
  change(request: PayloadWriter): void {
    this.request('change a connection', tableMessage.create, 0, request, ['ENOENT', 'EBUSY'])
  }

  /** Removes an entry. A missing entry is not an error. */
  remove({ zone, original }: Entry): void {
    const payload = nameEntry(zone, original)
    this.request('remove a connection', tableMessage.remove, 0, payload, ['ENOENT'])
  }

  /** Returns the number of all entries, including the host's. */
  size(): number {
    const [reply] =
      attempt([], () => this.#socket.query('count connections', tableMessage.stats, anyFamily)) ??
      []
    const count = reply && findAttribute(decodeAttributes(reply.payload.subarray(4)), entriesAttr)
    return count === undefined ? 0 : readU32(count, 0)
  }

  /** Sends a change request. Returns false if it fails with one of the `harmless` errors. */
  request(
    name: string,
    type: number,
    flags: number,
    payload: PayloadWriter,
    harmless: readonly string[],
  ): boolean {
    const change = (): boolean => {
      this.#socket.change(name, type, flags, payload.finish())
      return true
    }
    return attempt(harmless, change) ?? false
  }

  close(): void {
    this.#socket.close()
  }
}

function attempt<T>(harmless: readonly string[], run: () => T): T | undefined {
  try {
    return run()
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    if (harmless.includes(error.code)) return undefined
    throw new DatapathError(error.code, error.message, { cause: error })
  }
}
