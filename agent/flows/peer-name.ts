/** Whom an address or a port belongs to, for lists of traffic. */
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'

/** One end of a conversation, as far as it is known; unknown parts are empty. */
export interface End {
  /** Id of its port. */
  readonly port: string
  readonly address: string
}

/** The container's name, else the address, else what the port is. */
export class EndNames {
  readonly #reader: Reader
  readonly #names: ReadonlyMap<string, string>
  /** Endpoints by address: networks that do not meet may have the same. */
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

  /** `other` is who it talks to: of several with one address the nearest is meant. */
  nameOf({ port, address }: End, other: End): string {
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

  #find(address: string, { port, address: near }: End): Endpoint | undefined {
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
