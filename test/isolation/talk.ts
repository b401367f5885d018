/** TCP conversations between the endpoints of a site, with or without its agent. */
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { ethernet, ip, type Payload, tcp } from './frames.ts'
import { endpointAt, outside, type Site, type SiteEndpoint } from './site.ts'

/** The router's end of the uplink. */
export const uplinkPort: SiteEndpoint = {
  ...outside,
  ...{ mac: '02:00:00:00:00:02', ip: '169.254.1.2', ip6: 'fd99::2' },
}

/** Returns the frame in which an endpoint sends a packet to another, or to its gateway. */
export function frameOf(from: SiteEndpoint, to: SiteEndpoint, payload: Payload): Uint8Array {
  const gateway = from.id === outside.id ? uplinkPort : endpointAt(from.network, 1)
  return ethernet(from.mac, from.network === to.network ? to.mac : gateway.mac, payload)
}

/** Returns an external machine. */
export const far = (address: string): SiteEndpoint => ({ ...outside, ip: address })

let lastPort = 40_000

/** One connection. All methods send without the agent. */
export class Talk {
  readonly #site: Site
  readonly #ends: readonly [SiteEndpoint, SiteEndpoint]
  readonly #ports: readonly [number, number]

  constructor(site: Site, client: SiteEndpoint, server: SiteEndpoint, port: number) {
    this.#site = site
    this.#ends = [client, server]
    lastPort = lastPort === 60_000 ? 40_000 : lastPort + 1
    this.#ports = [lastPort, port]
  }

  opens(): boolean {
    return this.#passes(0, tcpSyn) && this.#passes(1, tcpSyn | tcpAck) && this.#passes(0, tcpAck)
  }

  /** The server speaks first. */
  continues(): boolean {
    return this.#passes(1, tcpAck) && this.#passes(0, tcpAck)
  }

  #passes(side: 0 | 1, flags: number): boolean {
    const other = side === 0 ? 1 : 0
    const [from, to] = [this.#ends[side], this.#ends[other]]
    const packet = ip(from.ip, to.ip, 6, tcp(this.#ports[side], this.#ports[other], flags))
    return this.#site
      .injectWithoutAgent(from, frameOf(from, to, packet))
      .some(({ name }) => name === to.id)
  }
}

/** Returns disjoint public subnets with all prefix lengths from 12 to 32. */
export function manySubnets(count: number): readonly string[] {
  return Array.from({ length: count }, (_, at) => {
    const [address, length] = [`${20 + (at >> 3)}.${(at & 7) << 5}.0.0`, 12 + (at % 21)]
    return length === 32 ? address : `${address}/${length}`
  })
}
