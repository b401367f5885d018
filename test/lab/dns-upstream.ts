/** A mock of the host's DNS server, a client for any namespace, and the resolv.conf of a test machine. */

import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { type AddressInfo, createServer, Socket } from 'node:net'
import dns from 'dns-packet'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { bind, check, setSocketOption, socket } from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { socketAddress } from '../bench/socket-address.ts'
import { type Engine, EngineError } from './engine.ts'
import { bindSocket } from './traffic/sockets.ts'

const [afInet, afInet6, sockStream, sockDgram, sockCloexec] = [2, 10, 1, 2, 0x80000]
const [solSocket, soReuseAddress] = [1, 2]
const nxDomain = 3

/** A query as the server has received it. */
export interface SeenQuery {
  readonly name: string
  readonly type: string
  readonly transport: 'udp' | 'tcp'
  readonly from: string
  readonly port: number
  readonly bytes: Buffer
}

/** Addresses of either family, or a CNAME target, or a function that returns them for each query. */
export type Records = readonly string[] | { readonly cname: string } | (() => readonly string[])

/** A recursive server that knows only the names in `records`. */
export class MockUpstream {
  readonly records = new Map<string, Records>()
  readonly seen: SeenQuery[] = []
  ttlS = 0
  /** The time that a response over UDP takes. */
  delayMs = 0
  /** Replaces a response. No message at all makes the server silent. */
  tamper: ((response: dns.Packet, query: SeenQuery) => readonly (dns.Packet | Buffer)[]) | undefined
  readonly #closers: (() => void)[] = []

  constructor(records: Readonly<Record<string, Records>> = {}) {
    for (const [name, value] of Object.entries(records)) this.records.set(name, value)
  }

  /** The names of all queries so far, without duplicates. */
  get names(): readonly string[] {
    return [...new Set(this.seen.map(({ name }) => name))]
  }

  /** Listens for UDP and TCP on an IPv4 address in a namespace. Returns the port, which is chosen if it is 0. */
  async listen(address: string, port = 53, namespace?: string): Promise<number> {
    const open = (type: number, at: number) => {
      const fd = openSocket(namespace, afInet, type)
      if (type === sockStream) setSocketOption(fd, solSocket, soReuseAddress, 1)
      check('bind', bind(fd, socketAddress(parseIp(address) ?? 0, at)))
      return fd
    }
    const server = createServer((client) => this.#accept(client))
    await once(server.listen({ fd: open(sockStream, port) }), 'listening')
    const bound = (server.address() as AddressInfo).port
    const datagrams = createSocket('udp4').on('message', (bytes, from) => {
      for (const response of this.#respond(bytes, 'udp', from.address, from.port))
        this.#later(() => datagrams.send(response, from.port, from.address))
    })
    datagrams.bind({ fd: open(sockDgram, bound) })
    this.#closers.push(
      () => server.close(),
      () => datagrams.close(),
    )
    return bound
  }

  close(): void {
    for (const close of this.#closers.splice(0)) close()
  }

  #later(send: () => void): void {
    if (this.delayMs === 0) send()
    else this.#closers.push(clearTimeout.bind(null, setTimeout(send, this.delayMs)))
  }

  #accept(client: Socket): void {
    this.#closers.push(() => client.destroy())
    client.on('error', () => client.destroy())
    onMessages(client, (bytes) => {
      const { remoteAddress = '', remotePort = 0 } = client
      for (const response of this.#respond(bytes, 'tcp', remoteAddress, remotePort))
        client.write(withLength(response))
    })
  }

  #respond(bytes: Buffer, transport: 'udp' | 'tcp', from: string, port: number): readonly Buffer[] {
    const { id, questions = [], additionals = [] } = dns.decode(bytes)
    const { name = '', type = 'A' } = questions[0] ?? {}
    const query = { name, type, transport, from, port, bytes }
    this.seen.push(query)
    const answers = this.#answersFor(name.toLowerCase(), type)
    const flags = dns.RECURSION_DESIRED | dns.RECURSION_AVAILABLE | (answers ? 0 : nxDomain)
    const whole: dns.Packet = { id, type: 'response', flags, questions, answers: answers ?? [] }
    const size = transport === 'tcp' ? 65_535 : additionals.length > 0 ? 1_232 : 512
    const truncated = { ...whole, flags: flags | dns.TRUNCATED_RESPONSE, answers: [] }
    const response = dns.encodingLength(whole) > size ? truncated : whole
    const responses = this.tamper?.(response, query) ?? [response]
    return responses.map((response) =>
      Buffer.isBuffer(response) ? response : dns.encode(response),
    )
  }

  #answersFor(name: string, type: string): dns.Answer[] | undefined {
    const [found, ttl] = [this.records.get(name), this.ttlS]
    if (found === undefined) return undefined
    if ('cname' in found)
      return [
        { name, type: 'CNAME', ttl, data: found.cname },
        ...(this.#answersFor(found.cname, type) ?? []),
      ]
    return (typeof found === 'function' ? found() : found)
      .map((data) => ({ name, type: data.includes(':') ? 'AAAA' : 'A', ttl, data }) as const)
      .filter((record) => record.type === type)
  }
}

/** Makes the agent and Docker of a machine see only these servers. Call it before the agent starts. */
export async function setResolvers(engine: Engine, ...servers: readonly string[]): Promise<void> {
  const text = servers.map((address) => `nameserver ${address}\n`).join('')
  // The engine of another release has its own mount namespace, whose holder is named in its start script.
  const script = String.raw`set -e
    [ -e /run/resolv.conf ] && first= || first=1
    printf %s "$0" >/run/resolv.conf
    [ -n "$first" ] || exit 0
    mount --bind /run/resolv.conf /etc/resolv.conf
    [ -n "$1" ] || exit 0
    holder=$(sed -n 's/^exec nsenter -t \([0-9]*\) .*/\1/p' /usr/sbin/dockerd)
    nsenter -t $holder -m -- /usr/bin/busybox mount --bind /run/resolv.conf /etc/resolv.conf`
  const otherRoot = process.env.MIDONET_ENGINE_ROOT ?? ''
  const { code, stderr } = await engine.run('sh', '-c', script, text, otherRoot)
  if (code !== 0) throw new EngineError(`cannot replace resolv.conf: ${stderr}`)
}

/** The file of a machine's own network namespace. */
export function hostNamespaceOf({ pid }: Engine): string {
  return `/proc/${pid}/ns/net`
}

/** A response in the form that tests compare. */
export interface Resolved {
  readonly rcode: string
  readonly addresses: readonly string[]
  readonly isTruncated: boolean
}

/** The options of `lookUp`. */
export interface LookUpOptions {
  readonly type?: dns.RecordType
  readonly transport?: 'udp' | 'tcp'
  readonly port?: number
  readonly withinMs?: number
}

/** Sends one query from a namespace, without a retry. The code is `TIMEOUT` if no response arrives. */
export async function lookUp(
  namespace: string | undefined,
  server: string,
  name: string,
  { type = 'A', ...options }: LookUpOptions = {},
): Promise<Resolved> {
  const query = dns.encode({ id: 1, flags: dns.RECURSION_DESIRED, questions: [{ name, type }] })
  const response = await exchange(namespace, server, query, options)
  return response === undefined
    ? { rcode: 'TIMEOUT', addresses: [], isTruncated: false }
    : summarize(response)
}

/** Sends one message from a namespace, and returns the response if it arrives in time. */
export function exchange(
  namespace: string | undefined,
  server: string,
  query: Buffer,
  { transport = 'udp', port = 53, withinMs = 20_000 }: Omit<LookUpOptions, 'type'> = {},
): Promise<Buffer | undefined> {
  const family = server.includes(':') ? afInet6 : afInet
  // Node.js sets SO_REUSEADDR on a socket that it takes over, so two unbound ones could get the same port.
  const fd =
    transport === 'udp' && namespace !== undefined
      ? bindSocket(namespace, transport, family === afInet6 ? '::' : '0.0.0.0', 0)
      : openSocket(namespace, family, transport === 'udp' ? sockDgram : sockStream)
  return new Promise((resolve) => {
    const end = (message?: Buffer) => {
      clearTimeout(timer)
      close()
      resolve(message)
    }
    const timer = setTimeout(end, withinMs)
    const close = (transport === 'udp' ? sendDatagram : sendStream)(fd, server, port, query, end)
  })
}

/** Decodes a response. */
export function summarize(response: Buffer): Resolved {
  const { flags = 0, answers = [] } = dns.decode(response)
  return {
    rcode: ['NOERROR', 'FORMERR', 'SERVFAIL', 'NXDOMAIN', 'NOTIMP'][flags & 15] ?? 'OTHER',
    addresses: answers.flatMap((answer) =>
      answer.type === 'A' || answer.type === 'AAAA' ? answer.data : [],
    ),
    isTruncated: (flags & dns.TRUNCATED_RESPONSE) !== 0,
  }
}

type Receive = (message: Buffer) => void

function sendDatagram(fd: number, host: string, port: number, query: Buffer, receive: Receive) {
  const datagrams = createSocket(host.includes(':') ? 'udp6' : 'udp4').once('message', receive)
  datagrams.on('error', () => {}).bind({ fd })
  datagrams.send(query, port, host)
  return () => void datagrams.close()
}

function sendStream(fd: number, host: string, port: number, query: Buffer, receive: Receive) {
  // Node.js would assume that the socket is connected and start reading.
  const options = { fd, manualStart: true }
  const stream = new Socket(options).on('error', () => {})
  stream.connect({ host, port }, () => {
    onMessages(stream, receive)
    stream.write(withLength(query))
  })
  return () => void stream.destroy()
}

/** Opens a socket in a namespace, or in that of the test. */
export function openSocket(namespace: string | undefined, family: number, type: number): number {
  const open = () => check('socket', socket(family, type | sockCloexec, 0))
  return namespace === undefined ? open() : inNamespace(namespace, open)
}

/** Adds the length prefix of DNS over TCP. */
export function withLength(message: Buffer): Buffer {
  return Buffer.concat([Buffer.of(message.length >> 8, message.length), message])
}

/** Calls `receive` for each message of a TCP stream. */
export function onMessages(stream: Socket, receive: Receive): void {
  let rest = Buffer.alloc(0)
  stream.on('data', (part) => {
    rest = Buffer.concat([rest, part])
    while (rest.length >= 2 && rest.length >= 2 + rest.readUInt16BE(0)) {
      const message = rest.subarray(2, 2 + rest.readUInt16BE(0))
      rest = rest.subarray(2 + message.length)
      receive(message)
    }
  })
}
