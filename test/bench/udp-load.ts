/**
 * Sends or receives small UDP packets, in batches so that the network rather than the tool limits the rate.
 *
 *     node udp-load.js send ADDRESS SECONDS      send, then print the CPU time in seconds
 *     node udp-load.js receive                   receive until terminated
 *     node udp-load.js receive awake             receive with busy polling
 *     node udp-load.js echo                      return each packet to its sender
 */
import { readFileSync } from 'node:fs'
import koffi from 'koffi'
import {
  arena,
  bind,
  check,
  read,
  setSocketOption,
  setSocketOptionBytes,
  socket,
  write,
} from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { socketAddress } from './socket-address.ts'

export const port = 5202
export const echoPort = 11_111

const batch = 64
/** 18 octets of payload fill the smallest Ethernet frame. */
const size = 18
/** The size of struct mmsghdr on a 64-bit kernel (linux/socket.h). Its iovec pointer is at offset 16. */
const headerSize = 64
const [afInet, sockDgram, solSocket, soRcvtimeo, soRcvbufForce] = [2, 2, 1, 20, 33]
const [dontWait, waitForOne] = [0x40, 0x10000]
/** Busy polling stops after this time without a packet. */
const silenceMs = 50

const libc = koffi.load(null)
const sendmmsg = libc.func('int sendmmsg(int, uintptr_t, unsigned int, int)')
const recvmmsg = libc.func('int recvmmsg(int, uintptr_t, unsigned int, int, uintptr_t)')
const recvfrom = libc.func('long recvfrom(int, uintptr_t, size_t, int, uintptr_t, uintptr_t)')
const sendto = libc.func('long sendto(int, uintptr_t, size_t, int, uintptr_t, unsigned int)')
const connect = libc.func('int connect(int, const uint8_t *, unsigned int)')

/** Allocates one batch of message headers, each with a separate buffer. */
function messages(): number {
  const memory = arena(16_384)
  for (let at = 0; at < batch; at++) {
    const [header, vector, buffer] = [at * headerSize, 8192 + at * 16, 12_288 + at * 32]
    memory.view.setBigUint64(header + 16, BigInt(memory.address + vector), true)
    memory.view.setBigUint64(header + 24, 1n, true)
    memory.view.setBigUint64(vector, BigInt(memory.address + buffer), true)
    memory.view.setBigUint64(vector + 8, BigInt(size), true)
  }
  return memory.address
}

const list = messages()
/** The payload of an echo is at offset 0, its sender's address at 32, and the length of that at 48. */
const echoed = arena(4096)

/** Returns a socket of the thread's namespace that is connected to a port. It waits 0.1 s for a packet. */
export function connectTo(address: string, to: number): number {
  const fd = check('socket', socket(afInet, sockDgram, 0))
  check('connect', connect(fd, socketAddress(parseIp(address) ?? 0, to), 16))
  setSocketOptionBytes(
    fd,
    solSocket,
    soRcvtimeo,
    new Uint8Array(new BigInt64Array([0n, 100_000n]).buffer),
  )
  return fd
}

/** Sends for some time. Returns the CPU time in seconds. */
export function send(fd: number, seconds: number): number {
  const [start, before] = [performance.now(), waitedMs()]
  while (performance.now() < start + seconds * 1000) sendmmsg(fd, list, batch, 0)
  return (performance.now() - start - (waitedMs() - before)) / 1000
}

/** Exchanges packets with an echo for some time. Returns the milliseconds of each round trip that was completed. */
export function pingPong(fd: number, seconds: number): number[] {
  const times: number[] = []
  for (let startMs = performance.now(), endMs = startMs + seconds * 1000; startMs < endMs; ) {
    const isBack =
      write(fd, echoed.address, size) === size && read(fd, echoed.address, size) === size
    const nowMs = performance.now()
    if (isBack) times.push(nowMs - startMs)
    startMs = nowMs
  }
  return times
}

function echo(): never {
  const fd = check('socket', socket(afInet, sockDgram, 0))
  const { address, view } = echoed
  check('bind', bind(fd, socketAddress(0, echoPort)))
  view.setUint32(48, 16, true)
  for (;;)
    if (recvfrom(fd, address, size, 0, address + 32, address + 48) === size)
      sendto(fd, address, size, 0, address + 32, 16)
}

/** Returns the time that this process has waited for a CPU (schedstat in proc(5)). */
function waitedMs(): number {
  return Number(readFileSync('/proc/self/schedstat', 'utf8').split(' ')[1]) / 1e6
}

/**
 * Receives packets forever. A fast receiver would sleep after every few packets, and waking it costs the
 * sender more than sending does. Busy polling removes that source of variation.
 */
function receive(staysAwake: boolean): never {
  const fd = check('socket', socket(afInet, sockDgram, 0))
  check('bind', bind(fd, socketAddress(0, port)))
  setSocketOption(fd, solSocket, soRcvbufForce, 4 << 20)
  for (;;) {
    recvmmsg(fd, list, batch, waitForOne, 0)
    for (let last = performance.now(); staysAwake && performance.now() - last < silenceMs; )
      if (recvmmsg(fd, list, batch, dontWait, 0) > 0) last = performance.now()
  }
}

const [mode, target = '', seconds = '1'] = process.argv.slice(2)
if (mode === 'send') console.log(send(connectTo(target, port), Number(seconds)))
if (mode === 'receive') receive(target === 'awake')
if (mode === 'echo') echo()
