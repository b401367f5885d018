/** Display names for the peers in traffic listings. */
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'

/** One peer of a connection. Unknown fields are empty. */
export interface Peer {
  /** The id of its port. */
  readonly port: string
  readonly address: string
}

/** Resolves a peer to its container name, or else its address, or else a description of its port. */
export class PeerNames {
  readonly #reader: Reader
  readonly #names: ReadonlyMap<string, string>
  /** The endpoints by address. Isolated networks may use the same address. */
  readonly #byAddress = new Map<string, Endpoint[]>()

  constructor(reader: Reader, names: ReadonlyMap<string, string>) {
    this.#reader = reader
    this.#names = names
    for (const endpoint of reader.list('endpoint'))
      for (const cidr of [endpoint.address, endpoint.address6]) {
        const address = cidr?.split('/')[0]
        if (address === undefined) continue
        const known = this.#byAddress.get(address)
        if (known === undefined) this.#byAddress.set(address, [endpoint])
        else known.push(endpoint)
      }
  }

  /** Returns a peer's name. If several endpoints have its address, the one closest to `other` is chosen. */
  nameOf({ port, address }: Peer, other: Peer): string {
    const endpoint = this.#reader.get('endpoint', port) ?? this.#find(address, other)
    if (endpoint !== undefined) return this.#names.get(endpoint.id) ?? endpoint.id.slice(0, 12)
    if (address !== '') return address
    const uplink = this.#reader.get('uplink', port)
    return uplink === undefined ? this.#portName(port) : 'outside'
  }

  #portName(port: string): string {
    if (port === '') return 'several'
    const binding = this.#reader.get('binding', port)
    return binding?.interface ?? port.slice(0, 12)
  }

  #find(address: string, { port, address: near }: Peer): Endpoint | undefined {
    const found = this.#byAddress.get(address) ?? []
    if (found.length < 2) return found[0]
    const other = this.#reader.get('endpoint', port) ?? this.#byAddress.get(near)?.[0]
    const router = (one: Endpoint | undefined) =>
      this.#reader.get('network', one?.network ?? '')?.router
    return (
      found.find(({ network }) => network === other?.network) ??
      found.find((one) => router(one) !== undefined && router(one) === router(other))
    )
  }
}
