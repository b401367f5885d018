/**
 * Sends or receives small UDP packets in batches, so that the network rather than the tool limits the rate.
 *
 *     node udp-load.js send ADDRESS SECONDS      send, then print the CPU time in seconds
 *     node udp-load.js receive                   receive until terminated
 *     node udp-load.js receive awake             receive with busy polling
 */
import { readFileSync } from 'node:fs'
import koffi from 'koffi'
import { arena, bind, check, setSocketOption, socket } from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { socketAddress } from './socket-address.ts'

export const port = 5202

const batch = 64
/** 18 octets of payload fill the smallest Ethernet frame. */
const size = 18
/** The size of struct mmsghdr on a 64-bit kernel (linux/socket.h). Its iovec pointer is at offset 16. */
const headerSize = 64
const [afInet, sockDgram, solSocket, soRcvbufForce] = [2, 2, 1, 33]
const [dontWait, waitForOne] = [0x40, 0x10000]
/** Busy polling stops after this time without a packet. */
const silenceMs = 50

const libc = koffi.load(null)
const sendmmsg = libc.func('int sendmmsg(int, uintptr_t, unsigned int, int)')
const recvmmsg = libc.func('int recvmmsg(int, uintptr_t, unsigned int, int, uintptr_t)')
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

function send(ip: number, seconds: number): number {
  const fd = check('socket', socket(afInet, sockDgram, 0))
  check('connect', connect(fd, socketAddress(ip, port), 16))
  const list = messages()
  const [start, before] = [performance.now(), waitedMs()]
  while (performance.now() < start + seconds * 1000) sendmmsg(fd, list, batch, 0)
  return (performance.now() - start - (waitedMs() - before)) / 1000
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
  const list = messages()
  for (;;) {
    recvmmsg(fd, list, batch, waitForOne, 0)
    for (let last = performance.now(); staysAwake && performance.now() - last < silenceMs; )
      if (recvmmsg(fd, list, batch, dontWait, 0) > 0) last = performance.now()
  }
}

const [mode, target = '', seconds = '1'] = process.argv.slice(2)
if (mode === 'send') console.log(send(parseIp(target) ?? 0, Number(seconds)))
if (mode === 'receive') receive(target === 'awake')
