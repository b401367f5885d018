/** HTTPS sites that share their addresses, as on a CDN. Each has its own certificate from a test CA. */
import { execFileSync } from 'node:child_process'
import { createHash, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createServer, type Server } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createSecureContext, type SecureContext, type TLSSocket } from 'node:tls'
import { bindSocket } from './sockets.ts'

/** A request as a site has received it. */
export interface SeenRequest {
  /** The server name of the connection. */
  readonly site: string
  readonly path: string
  /** The server's end of the connection. */
  readonly address: string
  readonly port: number
}

/** The sites. All serve the files in `root`, and a page with their own name at `/`. The query `close` ends a connection. */
export class TlsSites {
  /** The server names of all ClientHellos, whether or not a request has followed. */
  readonly hellos: string[] = []
  readonly requests: SeenRequest[] = []
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-sites-'))
  readonly root = join(this.#dir, 'root')
  /** The certificate of the CA, in PEM. */
  readonly caFile = join(this.#dir, 'ca.crt')
  readonly #contexts = new Map<string, SecureContext>()
  readonly #servers: Server[] = []

  constructor(names: readonly string[]) {
    mkdirSync(this.root)
    this.#issue('ca', ['-addext', 'keyUsage=keyCertSign'])
    for (const name of names) {
      this.#issue(name, [
        ...['-CA', 'ca.crt', '-CAkey', 'ca.key'],
        ...['-addext', `subjectAltName=DNS:${name}`, '-addext', 'basicConstraints=CA:FALSE'],
      ])
      const [key, cert] = [this.#read(`${name}.key`), this.#read(`${name}.crt`)]
      this.#contexts.set(name, createSecureContext({ key, cert }))
    }
  }

  /** The SHA-256 digests of the sites' public keys in Base64, by which Chromium can trust them. */
  get keyDigests(): readonly string[] {
    return [...this.#contexts.keys()].map((name) => {
      const { publicKey } = new X509Certificate(this.#read(`${name}.crt`))
      const bytes = publicKey.export({ type: 'spki', format: 'der' })
      return createHash('sha256').update(bytes).digest('base64')
    })
  }

  /** Serves all sites at an address of either family, in the network namespace at `namespace`. */
  async listen(namespace: string, address: string, port = 443): Promise<void> {
    const server = createServer({
      SNICallback: (name, done) => {
        this.hellos.push(name)
        done(null, this.#contexts.get(name))
      },
    })
    server.on('request', (request, response) => this.#serve(request, response))
    // Tests keep connections open while the agent restarts.
    server.keepAliveTimeout = 0
    server.headersTimeout = 0
    server.requestTimeout = 0
    this.#servers.push(server)
    await once(server.listen({ fd: bindSocket(namespace, 'tcp', address, port) }), 'listening')
  }

  /** Empties the logs. */
  forget(): void {
    this.hellos.length = 0
    this.requests.length = 0
  }

  close(): void {
    for (const server of this.#servers.splice(0)) server.close().closeAllConnections()
    rmSync(this.#dir, { recursive: true, force: true })
  }

  #serve({ socket, url = '/' }: IncomingMessage, response: ServerResponse): void {
    const { servername, localAddress: address = '', localPort: port = 0 } = socket as TLSSocket
    const site = String(servername)
    const { pathname: path, searchParams } = new URL(url, 'https://site')
    if (searchParams.has('close')) response.setHeader('connection', 'close')
    this.requests.push({ site, path, address, port })
    if (path === '/' || path.endsWith('.html')) response.setHeader('content-type', 'text/html')
    if (path === '/') response.end(`<p>Page of ${site}</p>\n`)
    else
      readFile(join(this.root, path)).then(
        (content) => response.end(content),
        () => response.writeHead(404).end(),
      )
  }

  #issue(name: string, options: readonly string[]): void {
    const key = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes']
    const files = ['-keyout', `${name}.key`, '-out', `${name}.crt`]
    const words = ['req', '-x509', '-days', '2', '-subj', `/CN=${name}`, ...key, ...files]
    execFileSync('openssl', [...words, ...options], { cwd: this.#dir, stdio: 'pipe' })
  }

  #read(name: string): Buffer {
    return readFileSync(join(this.#dir, name))
  }
}
