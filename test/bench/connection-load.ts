/**
 * A minimal load generator that opens TCP connections in sequence. Each carries a one-byte request and a
 * one-byte reply, so the network's cost per connection dominates.
 *
 *     node connection-load.js ask ADDRESS PORT SECONDS      print the connections per second
 *     node connection-load.js open ADDRESS PORT COUNT       open COUNT connections to one port, or fail
 *     node connection-load.js first ADDRESS PORT            print the microseconds of one connection
 *     node connection-load.js answer PORT                   serve connections until terminated
 *
 * `ask-udp` and `answer-udp` exchange one datagram in each direction, from a new source port each time.
 *
 * Connections rotate over `portCount` ports. A client has 28,000 source ports for each, so no tuple is reused
 * within a round.
 */
import koffi from 'koffi'
import {
  arena,
  bind,
  check,
  close,
  poll,
  read,
  setSocketOptionBytes,
  socket,
  write,
} from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { portCount, socketAddress } from './socket-address.ts'

const [afInet, sockStream, sockDgram, pollIn] = [2, 1, 2, 1]
const [solSocket, soRcvtimeo] = [1, 20]
/** A datagram without a reply within this time is lost and is not counted. */
const lostUs = 100_000n
const libc = koffi.load(null)
const connect = libc.func('int connect(int, const uint8_t *, unsigned int)')
const listen = libc.func('int listen(int, int)')
const accept = libc.func('int accept(int, uintptr_t, uintptr_t)')
const recvfrom = libc.func('long recvfrom(int, uintptr_t, size_t, int, uintptr_t, uintptr_t)')
const sendto = libc.func('long sendto(int, uintptr_t, size_t, int, uintptr_t, unsigned int)')

/** The payload byte is at offset 0, the client's address at 16, and the address length at 32. */
const { address: byte, view: memory } = arena(4096)
/** struct timeval of a 64-bit kernel. */
const patience = new Uint8Array(new BigInt64Array([0n, lostUs]).buffer)

/** The C library returns -1 and sets errno, whereas a system call returns the error. */
function checkLibc(call: string, result: number): void {
  if (result < 0) check(call, -koffi.errno())
}

function askTcp(target: Uint8Array | undefined): boolean {
  const fd = check('socket', socket(afInet, sockStream, 0))
  checkLibc('connect', connect(fd, target, 16))
  check('write', write(fd, byte, 1))
  if (read(fd, byte, 1) !== 1) throw new Error('no answer')
  // The server closes first, so that the client's port does not enter TIME_WAIT.
  read(fd, byte, 1)
  close(fd)
  return true
}

function askUdp(target: Uint8Array | undefined): boolean {
  const fd = check('socket', socket(afInet, sockDgram, 0))
  setSocketOptionBytes(fd, solSocket, soRcvtimeo, patience)
  checkLibc('connect', connect(fd, target, 16))
  check('write', write(fd, byte, 1))
  const isAnswered = read(fd, byte, 1) === 1
  close(fd)
  return isAnswered
}

function ask(once: typeof askTcp, [ip = '', firstPort, seconds]: readonly string[]): number {
  const targets = Array.from({ length: portCount }, (_, at) =>
    socketAddress(parseIp(ip) ?? 0, Number(firstPort) + at),
  )
  const start = performance.now()
  let count = 0
  for (let at = 0; performance.now() < start + Number(seconds) * 1000; at++)
    if (once(targets[at % portCount])) count++
  return (count * 1000) / (performance.now() - start)
}

function openMany([ip = '', port, count]: readonly string[]): void {
  const target = socketAddress(parseIp(ip) ?? 0, Number(port))
  for (let left = Number(count); left > 0; left--) askTcp(target)
}

/** An attempt on loopback warms up the process, but no part of the measured path. */
function timeFirst([ip = '', port]: readonly string[]): number {
  const [own, target] = [0x7f00_0001, parseIp(ip) ?? 0].map((address) =>
    socketAddress(address, Number(port)),
  )
  const fd = check('socket', socket(afInet, sockStream, 0))
  connect(fd, own, 16)
  close(fd)
  const start = performance.now()
  askTcp(target)
  return (performance.now() - start) * 1000
}

function answerTcp(listener: number): void {
  const fd = accept(listener, 0, 0)
  if (read(fd, byte, 1) === 1) write(fd, byte, 1)
  close(fd)
}

function answerUdp(fd: number): void {
  memory.setUint32(32, 16, true)
  if (recvfrom(fd, byte, 1, 0, byte + 16, byte + 32) === 1) sendto(fd, byte, 1, 0, byte + 16, 16)
}

function answer(once: typeof answerTcp, type: number, firstPort: number): never {
  // struct pollfd (asm-generic/poll.h): fd, events, revents.
  const { address, view: polled } = arena(4096)
  for (let at = 0; at < portCount; at++) {
    const fd = check('socket', socket(afInet, type, 0))
    check('bind', bind(fd, socketAddress(0, firstPort + at)))
    if (type === sockStream) checkLibc('listen', listen(fd, 1024))
    polled.setInt32(at * 8, fd, true)
    polled.setInt16(at * 8 + 4, pollIn, true)
  }
  for (;;) {
    poll(address, portCount, -1)
    for (let at = 0; at < portCount; at++)
      if (polled.getInt16(at * 8 + 6, true) !== 0) once(polled.getInt32(at * 8, true))
  }
}

const [mode, ...words] = process.argv.slice(2)
if (mode === 'ask') console.log(ask(askTcp, words))
if (mode === 'ask-udp') console.log(ask(askUdp, words))
if (mode === 'first') console.log(timeFirst(words))
if (mode === 'open') openMany(words)
if (mode === 'answer') answer(answerTcp, sockStream, Number(words[0]))
if (mode === 'answer-udp') answer(answerUdp, sockDgram, Number(words[0]))
