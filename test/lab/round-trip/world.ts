/** The machine of the round-trip test, with mock servers on the Internet, on the LAN and on the host. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { hostNamespaceOf, MockUpstream } from '../dns-upstream.ts'
import { useUpstream } from '../docker/daemon-dns.ts'
import { Engine, hostAddress, outsideAddress } from '../engine.ts'
import { Station } from '../history/station.ts'
import { TlsSites } from '../traffic/tls-sites.ts'

const cdnAddress = '44.1.0.7'
export const tlsNames = ['a.cdn.example', 'b.cdn.example', 'c.cdn.example']
/** The servers by the name or address that a client dials. */
export const servers: Readonly<Record<string, string>> = {
  'api.example.com': '44.1.0.1',
  'www.example.com': '44.1.0.2',
  'nas.corp.example': '10.38.0.27',
  'printer.corp.example': outsideAddress,
  'git.example.org': hostAddress,
  // This name looks like another one with a search domain.
  'api.example.com.au': hostAddress,
  '44.1.0.9': '44.1.0.9',
  ...Object.fromEntries(tlsNames.map((name) => [name, cdnAddress])),
}
export const srvNames = ['_mongodb._tcp.cluster.example.com', '_https._tcp.api.example.com']
/** Only a service's own DNS server knows this name. */
export const privateName = 'vault.private.example'
/** Only the hooks of Compose connect to this server. */
export const hookServer = '44.1.0.8'
export const lanResolver = '10.38.0.53'

/** Returns a DNS server that knows the servers, and some further names. */
export function createResolver(...more: readonly string[]): MockUpstream {
  return new MockUpstream({
    ...Object.fromEntries(Object.entries(servers).map(([name, address]) => [name, [address]])),
    ...Object.fromEntries([...srvNames, ...more].map((name) => [name, []])),
    'www.example.com': { cname: 'edge.example.net' },
    'edge.example.net': ['44.1.0.2'],
  })
}

export class RoundTripWorld {
  readonly engine: Engine
  readonly host: Station
  readonly outside: Station
  readonly #parts: { close(): void }[]

  private constructor(engine: Engine, outside: string, parts: readonly { close(): void }[]) {
    this.engine = engine
    this.host = new Station('host', hostNamespaceOf(engine))
    this.outside = new Station('outside', outside)
    this.#parts = [...parts, this.host, this.outside]
  }

  /** `flags` are those of dockerd. */
  static async start(flags: readonly string[] = []): Promise<RoundTripWorld> {
    const upstream = createResolver()
    const own = createResolver(privateName)
    const sites = new TlsSites(tlsNames)
    const engine = await Engine.start(flags, {}, (machine) => useUpstream(machine, upstream))
    await engine.sh('for net in 44.1 10.38; do ip -n outside address add $net.0.0/16 dev lo; done')
    const outside = await engine.namespaceOf('outside')
    const world = new RoundTripWorld(engine, outside, [upstream, own, sites])
    await own.listen(lanResolver, 53, outside)
    await sites.listen(outside, cdnAddress)
    for (const address of new Set([...Object.values(servers), hookServer]))
      world[address === hostAddress ? 'host' : 'outside'].serve(address)
    return world
  }

  /** Writes a file of the machine. */
  write(path: string, text: string): void {
    const outer = `/proc/${this.engine.pid}/root${path}`
    mkdirSync(dirname(outer), { recursive: true })
    writeFileSync(outer, text)
  }

  async close(): Promise<void> {
    for (const part of this.#parts) part.close()
    await this.engine.close()
  }
}
