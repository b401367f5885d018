/**
 * Keeps one CPU busy, either by spinning or with a SYN flood in which each packet has different ports.
 *
 *     node flood-load.js flood SOURCE TARGET PORT COUNT     flood COUNT ports, starting at PORT
 *     node flood-load.js flood SOURCE TARGET 1 65535        scan all ports
 *     node flood-load.js spin
 *
 * It prints a line when it starts, and its packet rate when its input ends. It exits with an error after
 * `limitMs`.
 */
import { randomInt } from 'node:crypto'
import { writeSync } from 'node:fs'
import koffi from 'koffi'
import { arena, check, poll, socket, write } from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { socketAddress } from './socket-address.ts'

const limitMs = 30_000
/** The number of packets between two checks of the input. */
const batch = 256
const [afInet, sockRaw, protoTcp, pollIn] = [2, 3, 6, 1]
const [headerSize, lowestPort, sourcePorts] = [20, 1024, 64_512]
const connect = koffi.load(null).func('int connect(int, const uint8_t *, unsigned int)')

/** Returns a function that sends the next SYN (RFC 9293 section 3.1) and returns true on success. */
function openFlood(source: number, target: number, port: number, count: number): () => boolean {
  const fd = check('socket', socket(afInet, sockRaw, protoTcp))
  check('connect', connect(fd, socketAddress(target, 0), 16))
  const { address, view } = arena(4096)
  const [synFlags, window] = [0x5002, 0xffff]
  view.setUint16(12, synFlags)
  view.setUint16(14, window)
  const halves = (ip: number) => (ip >>> 16) + (ip & 0xffff)
  const fixed = halves(source) + halves(target) + protoTcp + headerSize + synFlags + window
  // A random start prevents a flood from repeating the connections of the previous one.
  let next = randomInt(sourcePorts * count)
  return () => {
    const srcPort = lowestPort + (Math.floor(next / count) % sourcePorts)
    const dstPort = port + (next++ % count)
    view.setUint16(0, srcPort)
    view.setUint16(2, dstPort)
    view.setUint16(16, ~halves(halves(fixed + srcPort + dstPort)) & 0xffff)
    return write(fd, address, headerSize) > 0
  }
}

function keepBusy(step: () => boolean): void {
  // struct pollfd (asm-generic/poll.h) for descriptor 0.
  const input = arena(4096)
  input.view.setInt16(4, pollIn, true)
  writeSync(1, 'begun\n')
  const startMs = performance.now()
  let sent = 0
  while (poll(input.address, 1, 0) <= 0) {
    if (performance.now() > startMs + limitMs) process.exit(1)
    for (let at = 0; at < batch; at++) if (step()) sent++
  }
  console.log((sent * 1000) / (performance.now() - startMs))
}

const [mode, source = '', target = '', port, count] = process.argv.slice(2)
const [from, to] = [parseIp(source), parseIp(target)]
if (mode === 'spin') keepBusy(() => false)
if (mode === 'flood' && from !== undefined && to !== undefined)
  keepBusy(openFlood(from, to, Number(port), Number(count)))
