/**
 * A load generator for the start of HTTPS connections, without the cryptography that would hide the network's cost. The
 * client sends the recorded hello of Node.js, receives 100 bytes, and sends 80.
 *
 *     node tls-load.js ask ADDRESS PORT COUNT      open COUNT connections in sequence and print their rate, or fail
 *     node tls-load.js answer ADDRESS PORT         serve connections until terminated
 */
import koffi from 'koffi'
import { arena, bind, check, close, read, socket, write } from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { recordedHellos } from '../isolation/recorded-hellos.ts'
import { socketAddress } from './socket-address.ts'

const [afInet, sockStream] = [2, 1]
const [replyBytes, finishedBytes] = [100, 80]
const libc = koffi.load(null)
const connect = libc.func('int connect(int, const uint8_t *, unsigned int)')
const listen = libc.func('int listen(int, int)')
const accept = libc.func('int accept(int, uintptr_t, uintptr_t)')

const hello = recordedHellos.node
const sent = arena(4096)
const received = arena(4096).address
for (const [at, byte] of hello.entries()) sent.view.setUint8(at, byte)

/** The C library returns -1 and sets errno, whereas a system call returns the error. */
function checkLibc(call: string, result: number): number {
  return result < 0 ? check(call, -koffi.errno()) : result
}

/** Returns false if the connection has ended earlier. */
function receive(fd: number, bytes: number): boolean {
  for (let left = bytes; left > 0; ) {
    const length = read(fd, received, left)
    if (length <= 0) return false
    left -= length
  }
  return true
}

function ask(target: Uint8Array, count: number): number {
  const startMs = performance.now()
  for (let left = count; left > 0; left--) {
    const fd = check('socket', socket(afInet, sockStream, 0))
    checkLibc('connect', connect(fd, target, 16))
    check('write', write(fd, sent.address, hello.length))
    if (!receive(fd, replyBytes)) throw new Error('no answer')
    check('write', write(fd, sent.address, finishedBytes))
    // The server closes first, so that the client's port does not enter TIME_WAIT.
    receive(fd, 1)
    close(fd)
  }
  return (count * 1000) / (performance.now() - startMs)
}

function answer(own: Uint8Array): never {
  const listener = check('socket', socket(afInet, sockStream, 0))
  check('bind', bind(listener, own))
  checkLibc('listen', listen(listener, 1024))
  for (;;) {
    const fd = checkLibc('accept', accept(listener, 0, 0))
    if (receive(fd, hello.length) && write(fd, sent.address, replyBytes) > 0)
      receive(fd, finishedBytes)
    close(fd)
  }
}

const [mode, ip = '', port, count] = process.argv.slice(2)
const address = socketAddress(parseIp(ip) ?? 0, Number(port))
if (mode === 'ask') console.log(ask(address, Number(count)))
if (mode === 'answer') answer(address)
