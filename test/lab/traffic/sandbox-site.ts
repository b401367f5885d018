/** The outside of a machine for tests of egress lists: a DNS server, and echo servers on all of 44.1.0.0/16. */
import { setTimeout as sleep } from 'node:timers/promises'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { lookUp, MockUpstream, setResolvers } from '../dns-upstream.ts'
import { type Engine, EngineError, outsideAddress } from '../engine.ts'
import { Sockets, type Talk } from './sockets.ts'

export const [apiAddress, wwwAddress, plainAddress] = ['44.1.0.1', '44.1.0.2', '44.1.9.9']

export class SandboxSite {
  readonly upstream = new MockUpstream({
    'api.example.com': [apiAddress],
    'www.example.org': { cname: 'edge.example.net' },
    'edge.example.net': [wwwAddress],
  })
  readonly engine: Engine
  readonly #sockets: Sockets[] = []

  private constructor(engine: Engine) {
    this.engine = engine
    // The proxy remembers the target of a CNAME record only for this time.
    this.upstream.ttlS = 300
  }

  /** Call it before the machine's agent starts. */
  static prepare(engine: Engine): Promise<void> {
    return setResolvers(engine, outsideAddress)
  }

  /** Starts the servers. Port 443 echoes, and port 444 sends without being asked. */
  static async open(engine: Engine): Promise<SandboxSite> {
    const site = new SandboxSite(engine)
    await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
    await site.upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
    const outside = await site.socketsOf('outside')
    await outside.serve(443)
    ;(await outside.serve(444)).on('connection', (client) => {
      const timer = setInterval(() => client.write('.'), 10)
      client.on('close', () => clearInterval(timer))
    })
    return site
  }

  async socketsOf(name: string): Promise<Sockets> {
    const sockets = new Sockets(await this.engine.namespaceOf(name))
    this.#sockets.push(sockets)
    return sockets
  }

  /** Runs `midonet policy`, and returns its output. @throws EngineError */
  async policy(...words: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.engine.midonet('policy', ...words)
    if (code !== 0) throw new EngineError(stderr.trim())
    return `${stdout}${stderr}`.trim()
  }

  /** Starts a container with the DNS proxy on the network `net`, and with an egress list unless it is empty. */
  async start(name: string, egress: string, ...flags: string[]) {
    const on = egress === '' ? 'net' : `name=net,driver-opt=org.midonet.egress=${egress}`
    await this.engine.sleeper(name, on, '--dns', dnsProxyAddress, ...flags)
    return this.enter(name)
  }

  /** Returns the clients of a running container. */
  async enter(name: string) {
    const [namespace, sockets] = [await this.engine.namespaceOf(name), await this.socketsOf(name)]
    return {
      connect: (address: string, port = 443) => sockets.connect(address, port),
      /** Returns the addresses of a name, or the response code. */
      ask: async (host: string) => {
        const { rcode, addresses } = await lookUp(namespace, '127.0.0.11', host)
        return addresses.join() || rcode
      },
      isDenied: (address: string, port = 443) =>
        sockets.connect(address, port, 0, 700).then(
          () => false,
          () => true,
        ),
    }
  }

  close(): void {
    for (const closable of [...this.#sockets, this.upstream]) closable.close()
  }
}

/** Returns whether a connection to port 444 still receives data, without sending any. */
export async function isReceiving({ socket }: Talk): Promise<boolean> {
  socket.resume()
  await sleep(100)
  const before = socket.bytesRead
  await sleep(500)
  return socket.bytesRead > before
}
