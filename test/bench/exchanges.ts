/**
 * Both ends of TCP and UDP exchanges on one thread. The kernel forwards a packet during the call that sends it, so the
 * thread's time is the CPU time of whole exchanges, without any waiting or scheduling.
 */
import koffi from 'koffi'
import { ip6Bytes } from '../../datapath/linux/ip6-bytes.ts'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import {
  arena,
  bind,
  check,
  close,
  read,
  setSocketOptionBytes,
  socket,
  write,
} from '../../datapath/linux/syscall.ts'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { bindSocket } from '../lab/traffic/sockets.ts'
import { socketAddress } from './socket-address.ts'

const libc = koffi.load(null)
const connect = libc.func('int connect(int, const uint8_t *, unsigned int)')
const listen = libc.func('int listen(int, int)')
const accept = libc.func('int accept(int, uintptr_t, uintptr_t)')
const recvfrom = libc.func('long recvfrom(int, uintptr_t, size_t, int, uintptr_t, uintptr_t)')
const sendto = libc.func('long sendto(int, uintptr_t, size_t, int, uintptr_t, unsigned int)')

const [afInet6, solSocket, soRcvtimeo, soSndtimeo] = [10, 1, 20, 21]
const socketTypes = { tcp: 1, udp: 2 } as const
/** A struct timeval. It is shorter than the first retransmission of a SYN, so that a lost one is a failure. */
const patience = new Uint8Array(new BigInt64Array([0n, 500_000n]).buffer)
/** The client's address is at offset 0, its length at 32, and the payload from 64 on. */
const { address: client, view: memory } = arena(8192)
const payload = client + 64

/** Returns a struct sockaddr of either family. */
export function addressOf(address: string, port = 0): Uint8Array {
  const address6 = parseIpv6(address)
  if (address6 === undefined) return socketAddress(parseIp(address) ?? 0, port)
  const name = Buffer.concat([socketAddress(0, port), new Uint8Array(12)])
  name.writeUInt16LE(afInet6)
  name.set(ip6Bytes(address6), 8)
  return name
}

/** The destination of a client, and its source address if it has several. */
export interface Route {
  readonly to: Uint8Array
  readonly from?: Uint8Array
}

/** A listening socket, and its clients in another namespace. */
export class Service {
  readonly #protocol: keyof typeof socketTypes
  readonly #fd: number
  readonly #clients: string

  constructor(
    protocol: 'tcp' | 'udp',
    [clients, server]: readonly [string, string],
    port: number,
    address = '0.0.0.0',
  ) {
    this.#protocol = protocol
    this.#clients = clients
    this.#fd = bindSocket(server, protocol, address, port)
    setSocketOptionBytes(this.#fd, solSocket, soRcvtimeo, patience)
    if (protocol === 'tcp') check('listen', listen(this.#fd, 1024))
  }

  /** Sends a request and a reply over each route, from a new socket. Returns the number of failures. */
  exchange(routes: readonly Route[], size = 1): number {
    const succeeds = (route: Route) =>
      this.#protocol === 'tcp' ? this.#visit(route) : this.#ask(route, size)
    return this.#failuresOf(routes, succeeds)
  }

  /** Opens a connection over each route. The result checks them all, and returns the number of failures. */
  hold(routes: readonly Route[]): () => number {
    const held: (readonly [number, number])[] = []
    const refused = this.#failuresOf(routes, (route) => {
      const ends = this.#open(route)
      return ends[1] >= 0 && held.push(ends) > 0
    })
    return () =>
      refused + this.#failuresOf(held, ([near, far]) => carries(far, near) && carries(near, far))
  }

  close(): void {
    close(this.#fd)
  }

  /** Each failure takes half a second, so after ten in a row the rest count as failed. */
  #failuresOf<Item>(items: readonly Item[], succeeds: (item: Item) => boolean): number {
    let streak = 0
    const fails = (item: Item) => {
      streak = streak < 10 && succeeds(item) ? 0 : streak + 1
      return streak > 0
    }
    return inNamespace(this.#clients, () => items.filter(fails).length)
  }

  /** Returns the client's socket, and for TCP the server's, which is negative after a failure. */
  #open({ to, from }: Route): readonly [number, number] {
    const fd = check('socket', socket(to[0] ?? 0, socketTypes[this.#protocol], 0))
    for (const option of [soRcvtimeo, soSndtimeo])
      setSocketOptionBytes(fd, solSocket, option, patience)
    if (from !== undefined) check('bind', bind(fd, from))
    const isConnected = connect(fd, to, to.length) === 0
    return [fd, isConnected && this.#protocol === 'tcp' ? accept(this.#fd, 0, 0) : -1]
  }

  #visit(route: Route): boolean {
    const [near, far] = this.#open(route)
    const isAnswered = far >= 0 && carries(near, far) && carries(far, near)
    // The server closes first, so that the client's port does not enter TIME_WAIT.
    close(far)
    const isClosed = isAnswered && read(near, payload, 1) === 0
    close(near)
    return isClosed
  }

  #ask(route: Route, size: number): boolean {
    const [fd] = this.#open(route)
    memory.setUint32(32, 28, true)
    const isAnswered =
      write(fd, payload, size) === size &&
      recvfrom(this.#fd, payload, size, 0, client, client + 32) === size &&
      sendto(this.#fd, payload, size, 0, client, memory.getUint32(32, true)) === size &&
      read(fd, payload, size) === size
    close(fd)
    return isAnswered
  }
}

function carries(from: number, to: number): boolean {
  return write(from, payload, 1) === 1 && read(to, payload, 1) === 1
}
