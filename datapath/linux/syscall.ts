/**
 * The system calls that Node lacks, called through the C library. No other module imports koffi. A call
 * returns the kernel's result or a negative errno. `check` converts the latter to an exception.
 *
 * Memory that the kernel reads or writes is an `Arena`: pages that the garbage collector does not manage,
 * accessed through typed views. Arenas are never unmapped, because a view of unmapped pages would crash the
 * process. Allocate them once, never per message.
 */
import { getSystemErrorName } from 'node:util'
import koffi from 'koffi'

/** A system call failed; `code` is the errno's name. */
export class SystemCallError extends Error {
  override readonly name = 'SystemCallError'
  readonly code: string
  readonly errno: number

  constructor(call: string, errno: number) {
    const code = errnoName(errno)
    super(`${call}: ${code}`)
    this.code = code
    this.errno = errno
  }
}

/** Pages at a fixed address. */
export interface Arena {
  readonly address: number
  readonly size: number
  readonly bytes: Uint8Array<ArrayBuffer>
  readonly words: Uint32Array<ArrayBuffer>
  readonly view: DataView<ArrayBuffer>
}

const libc = koffi.load(null)

/** Returns a function that only some C libraries have. */
export function optionalFunction(
  declaration: string,
): ((...values: number[]) => number) | undefined {
  try {
    return libc.func(declaration)
  } catch {
    return undefined
  }
}

// These functions return -1 and set errno on failure. Addresses fit a number, because user-space addresses
// are below 2^47.
type Call = (...values: readonly (number | string | Uint8Array)[]) => number
const cSocket: Call = libc.func('int socket(int, int, int)')
const cBind: Call = libc.func('int bind(int, const uint8_t *, unsigned int)')
const cConnect: Call = libc.func('int connect(int, const uint8_t *, unsigned int)')
const cSetsockopt: Call = libc.func('int setsockopt(int, int, int, const uint8_t *, unsigned int)')
const cGetsockopt: Call = libc.func('int getsockopt(int, int, int, uint8_t *, uint8_t *)')
const cGetsockname: Call = libc.func('int getsockname(int, uint8_t *, uint8_t *)')
const cRecv: Call = libc.func('intptr_t recv(int, uintptr_t, size_t, int)')
const cRead: Call = libc.func('intptr_t read(int, uintptr_t, size_t)')
const cWrite: Call = libc.func('intptr_t write(int, uintptr_t, size_t)')
const cWritev: Call = libc.func('intptr_t writev(int, uintptr_t, int)')
const cPoll: Call = libc.func('int poll(uintptr_t, unsigned long, int)')
const cOpen: Call = libc.func('int open(const char *, int)')
const cClose: Call = libc.func('int close(int)')
const cIoctl: Call = libc.func('int ioctl(int, unsigned long, uintptr_t)')
const cFcntl: Call = libc.func('int fcntl(int, int, int)')
const cExecv: (path: string, words: readonly (string | null)[]) => number = libc.func(
  'int execv(const char *, const char **)',
)
const cMmap: Call = libc.func('intptr_t mmap(uintptr_t, size_t, int, int, int, int64_t)')
const cEventfd: Call = libc.func('int eventfd(unsigned int, int)')
const cSetns: Call = libc.func('int setns(int, int)')
const cUnshare: Call = libc.func('int unshare(int)')
const cSetrlimit: Call = libc.func('int setrlimit(int, const uint8_t *)')
const cNametoindex: Call = libc.func('unsigned int if_nametoindex(const char *)')
const cIndextoname: Call = libc.func('uintptr_t if_indextoname(unsigned int, uintptr_t)')
const cRecvmmsg: Call = libc.func('int recvmmsg(int, uintptr_t, unsigned int, int, uintptr_t)')
const cSendmmsg: Call = libc.func('int sendmmsg(int, uintptr_t, unsigned int, int)')
const cEpollCreate: Call = libc.func('int epoll_create1(int)')
const cEpollControl: Call = libc.func('int epoll_ctl(int, int, int, uintptr_t)')
const cEpollWait: Call = libc.func('int epoll_wait(int, uintptr_t, int, int)')
const cSyscall: Call = libc.func('long syscall(long, long, uintptr_t, long)')

/** -EAGAIN, as the calls below return it. */
export const eAgain = -11
/** -EINTR. */
export const eInterrupted = -4
/** -ENOBUFS. */
export const eNoBuffers = -105

/** Returns the name of an errno, such as `ENOSPC`. */
export function errnoName(errno: number): string {
  // Node calls it ENOTSUP. This project uses the kernel's name.
  if (errno === 95) return 'EOPNOTSUPP'
  // This errno is internal to the kernel (linux/errno.h), but bpf(2) and netlink leak it.
  if (errno === 524) return 'ENOTSUPP'
  return getSystemErrorName(-errno)
}

/** Returns the result of a call, or throws an error that names the call. @throws SystemCallError */
export function check(call: string, result: number): number {
  if (result < 0) throw new SystemCallError(call, -result)
  return result
}

function settle(result: number): number {
  return result === -1 ? -koffi.errno() : result
}

/** socket(2). */
export function socket(domain: number, type: number, protocol: number): number {
  return settle(cSocket(domain, type, protocol))
}

/** connect(2). */
export function connect(fd: number, address: Uint8Array): number {
  return settle(cConnect(fd, address, address.length))
}

/** bind(2). */
export function bind(fd: number, address: Uint8Array): number {
  return settle(cBind(fd, address, address.length))
}

/** setsockopt(2) with an integer value. */
export function setSocketOption(fd: number, level: number, option: number, value: number): number {
  const bytes = new Uint8Array(4)
  new DataView(bytes.buffer).setInt32(0, value, true)
  return setSocketOptionBytes(fd, level, option, bytes)
}

/** setsockopt(2) with a binary value. */
export function setSocketOptionBytes(
  fd: number,
  level: number,
  option: number,
  value: Uint8Array,
): number {
  return settle(cSetsockopt(fd, level, option, value, value.length))
}

/** getsockopt(2), which fills `value`. */
export function getSocketOption(
  fd: number,
  level: number,
  option: number,
  value: Uint8Array,
): number {
  return settle(cGetsockopt(fd, level, option, value, sizeOf(value)))
}

/** getsockname(2), which fills `address`. */
export function getSocketName(fd: number, address: Uint8Array): number {
  return settle(cGetsockname(fd, address, sizeOf(address)))
}

/** Returns the length of a buffer as a socklen_t. */
function sizeOf({ length }: Uint8Array): Uint8Array {
  return new Uint8Array(Uint32Array.of(length).buffer)
}

/** recv(2) into native memory. */
export function receiveInto(fd: number, address: number, size: number, flags: number): number {
  return settle(cRecv(fd, address, size, flags))
}

/** recvmmsg(2). `address` points to `count` struct mmsghdr. Returns the number received. */
export function receiveMany(fd: number, address: number, count: number, flags: number): number {
  return settle(cRecvmmsg(fd, address, count, flags, 0))
}

/** sendmmsg(2). `address` points to `count` struct mmsghdr. Returns the number sent. */
export function sendMany(fd: number, address: number, count: number, flags: number): number {
  return settle(cSendmmsg(fd, address, count, flags))
}

/** read(2). */
export function read(fd: number, address: number, size: number): number {
  return settle(cRead(fd, address, size))
}

/** write(2). */
export function write(fd: number, address: number, size: number): number {
  return settle(cWrite(fd, address, size))
}

/** writev(2). `address` points to `count` struct iovec. */
export function writeVector(fd: number, address: number, count: number): number {
  return settle(cWritev(fd, address, count))
}

/** poll(2). `address` points to `count` struct pollfd. A negative timeout waits forever. */
export function poll(address: number, count: number, timeoutMs: number): number {
  return settle(cPoll(address, count, timeoutMs))
}

/**
 * Calls `wake` from the thread's event loop whenever a descriptor is readable or has an error. It does not keep
 * the process alive. Returns a function that stops the calls, which must precede closing the descriptor.
 */
export function onReadable(fd: number, wake: () => void): () => void {
  let pending: NodeJS.Immediate | undefined
  // Koffi calls this outside Node's callback scope, where promises would not continue.
  const ready = () => {
    pending ??= setImmediate(() => {
      pending = undefined
      // libuv stops polling after an error, such as lost netlink notifications.
      handle.start(ready)
      wake()
    })
  }
  const handle = koffi.node.poll(fd, ready)
  handle.unref()
  return () => {
    clearImmediate(pending)
    handle.close()
  }
}

/** epoll_create1(2). */
export function epollCreate(flags: number): number {
  return settle(cEpollCreate(flags))
}

/** epoll_ctl(2). `address` points to a struct epoll_event. */
export function epollControl(fd: number, command: number, other: number, address: number): number {
  return settle(cEpollControl(fd, command, other, address))
}

/** epoll_wait(2). `address` points to space for `count` struct epoll_event. */
export function epollWait(fd: number, address: number, count: number, timeoutMs: number): number {
  return settle(cEpollWait(fd, address, count, timeoutMs))
}

/** open(2). */
export function open(path: string, flags: number): number {
  return settle(cOpen(path, flags))
}

/** close(2). */
export function close(fd: number): number {
  return settle(cClose(fd))
}

/** ioctl(2). */
export function ioctl(fd: number, request: number, argument: number): number {
  return settle(cIoctl(fd, request, argument))
}

/** fcntl(2), where its argument is a number. */
export function fileControl(fd: number, command: number, argument: number): number {
  return settle(cFcntl(fd, command, argument))
}

/** execv(3), which returns only after a failure. */
export function execute(path: string, words: readonly string[]): number {
  return settle(cExecv(path, [...words, null]))
}

/** eventfd(2) with an initial value of 0. */
export function eventfd(flags: number): number {
  return settle(cEventfd(0, flags))
}

/** setns(2). It affects only the calling thread. */
export function setNamespace(fd: number, type: number): number {
  return settle(cSetns(fd, type))
}

/** unshare(2). It affects only the calling thread. */
export function unshare(flags: number): number {
  return settle(cUnshare(flags))
}

/** Sets the soft and the hard resource limit. `Infinity` means unlimited. */
export function setLimit(resource: number, value: number): number {
  const pair = new BigUint64Array(2)
  pair.fill(Number.isFinite(value) ? BigInt(value) : 0xffff_ffff_ffff_ffffn)
  return settle(cSetrlimit(resource, new Uint8Array(pair.buffer)))
}

/** Returns an interface's index in the thread's network namespace, or a negative errno. */
export function interfaceIndex(name: string): number {
  const index = cNametoindex(name)
  return index === 0 ? -koffi.errno() : index
}

let nameArena: Arena | undefined

/** Returns the name of the interface with this index, or undefined if it does not exist. */
export function interfaceName(index: number): string | undefined {
  nameArena ??= arena(4096)
  if (cIndextoname(index, nameArena.address) === 0) return undefined
  return Buffer.from(nameArena.bytes.subarray(0, nameArena.bytes.indexOf(0))).toString()
}

const bpfNumber = process.arch === 'arm64' ? 280 : 321

/** bpf(2). `address` points to `size` bytes of a union bpf_attr. */
export function bpf(command: number, address: number, size: number): number {
  return settle(cSyscall(bpfNumber, command, address, size))
}

// asm-generic/mman-common.h, the same on x86-64 and arm64.
const protReadWrite = 0x3
const mapShared = 0x01
const mapPrivateAnonymous = 0x22

/** Allocates zeroed native memory. @throws SystemCallError */
export function arena(size: number): Arena {
  return map(size, mapPrivateAnonymous, -1)
}

/** Maps a file or an eBPF map into shared memory. @throws SystemCallError */
export function mapShare(fd: number, size: number): Arena {
  return map(size, mapShared, fd)
}

function map(size: number, flags: number, fd: number): Arena {
  const whole = Math.ceil(size / 4096) * 4096
  const address = check('mmap', settle(cMmap(0, whole, protReadWrite, flags, fd, 0)))
  const buffer = koffi.view(BigInt(address), whole)
  return {
    address,
    size: whole,
    bytes: new Uint8Array(buffer),
    words: new Uint32Array(buffer),
    view: new DataView(buffer),
  }
}
