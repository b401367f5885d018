/**
 * A load of new connections without the cost of the endpoints' TCP, which would dominate. Packet sockets in
 * both endpoints of group-world.ts send UDP frames from changing ports, and echo them.
 */
import { inNamespace } from '../../datapath/linux/namespace.ts'
import {
  arena,
  bind,
  check,
  interfaceIndex,
  poll,
  read,
  socket,
  write,
} from '../../datapath/linux/syscall.ts'
import { etherTypeIpv4 } from '../../packet/extract.ts'
import { frame } from '../packet/frame.ts'
import { LoadError, runTool } from './flow-sides.ts'
import { firstPort, groupStations } from './group-world.ts'

// bits/socket.h: AF_PACKET, SOCK_RAW; poll.h: POLLIN
const [afPacket, sockRaw, pollIn] = [17, 3, 1]
/** The number of requests in flight. */
const window = 64
/** In a frame: the two ports and the checksum of UDP. */
const [srcPortAt, dstPortAt, checksumAt] = [34, 36, 40]
const receivedAt = 2048
/** See `expect` of flow-load.ts. */
const waitsInVain = 5_000

type Station = (typeof groupStations)[number]

/** An endpoint's packet socket, and the frame that it sends. */
class End {
  readonly #fd: number
  readonly #memory = arena(4096)
  readonly #poll = arena(4096)
  readonly #size: number

  constructor(own: Station, other: Station) {
    // Otherwise its kernel would reply with port unreachable.
    runTool('ip', ['-n', own.name, 'address', 'flush', 'dev', 'eth0'])
    this.#fd = inNamespace(`/run/netns/${own.name}`, openPacketSocket)
    const bytes = frame(
      `eth(src=${own.mac},dst=${other.mac}),eth_type(0x0800),ipv4(src=${own.address},dst=${other.address},proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)`,
    )
    this.#size = bytes.length
    this.#memory.bytes.set(bytes)
    this.#memory.view.setUint16(checksumAt, 0)
    this.#poll.view.setInt32(0, this.#fd, true)
    this.#poll.view.setInt16(4, pollIn, true)
  }

  send(srcPort: number, dstPort: number): void {
    const { address, view } = this.#memory
    view.setUint16(srcPortAt, srcPort)
    view.setUint16(dstPortAt, dstPort)
    check('write', write(this.#fd, address, this.#size))
  }

  /** The source port of the next frame. @throws LoadError when none comes */
  receive(): number {
    const { address, view } = this.#memory
    for (let vain = 0; read(this.#fd, address + receivedAt, this.#size) < 0; vain++) {
      if (vain === waitsInVain) throw new LoadError('a question or its echo did not arrive')
      poll(this.#poll.address, 1, 20)
    }
    return view.getUint16(receivedAt + srcPortAt)
  }
}

function openPacketSocket(): number {
  const nonBlocking = 0x800
  const fd = check('socket', socket(afPacket, sockRaw | nonBlocking, 0))
  // struct sockaddr_ll, linux/if_packet.h: family, protocol, interface.
  const address = new DataView(new ArrayBuffer(20))
  address.setUint16(0, afPacket, true)
  address.setUint16(2, etherTypeIpv4)
  address.setInt32(4, interfaceIndex('eth0'), true)
  check('bind', bind(fd, new Uint8Array(address.buffer)))
  return fd
}

/**
 * Removes the endpoints' addresses. Returns a function that makes about the given number of connections and
 * returns their rate per second. @throws LoadError
 */
export function openEchoes(): (count: number) => number {
  const [a, b] = groupStations
  const [asker, answerer] = [new End(a, b), new End(b, a)]
  let port = 1024
  return (count) => {
    const startMs = performance.now()
    let made = 0
    for (; made < count; made += window) {
      for (let at = 0; at < window; at++) asker.send(port++, firstPort)
      for (let at = 0; at < window; at++) answerer.send(firstPort, answerer.receive())
      for (let at = 0; at < window; at++) asker.receive()
    }
    return (made * 1000) / (performance.now() - startMs)
  }
}
