/**
 * A frame relay between two TAP devices that replaces QEMU: `relay-child NAMESPACE TAP NAMESPACE TAP [VLAN]`.
 * With a VLAN, frames on the first device are tagged. That replaces VLAN interfaces, which some kernels lack.
 */
import { inNamespace } from '../../../datapath/linux/namespace.ts'
import {
  arena,
  check,
  eAgain,
  ioctl,
  open,
  poll,
  read,
  write,
} from '../../../datapath/linux/syscall.ts'

const { bytes, view, address, size } = arena(1 << 16)
const parent = process.ppid

/** linux/if_tun.h: TUNSETIFF with IFF_TAP and IFF_NO_PI; the device is read without waiting. */
function attach(namespace = '', name = ''): number {
  const fd = inNamespace(namespace, () => check('/dev/net/tun', open('/dev/net/tun', 2 | 0x800)))
  bytes.fill(0, 0, 40).set(Buffer.from(name))
  view.setUint16(16, 0x1002, true)
  check('TUNSETIFF', ioctl(fd, 0x400454ca, address))
  return fd
}

const [outer, inner] = [attach(...process.argv.slice(2, 4)), attach(...process.argv.slice(4, 6))]
const vlan = Number(process.argv[6] ?? 0)
const tag = 0x8100_0000 + vlan

/** Both return the frame's new length; 0 for one of another VLAN. */
function pushTag(length: number): number {
  bytes.copyWithin(16, 12, length)
  view.setUint32(12, tag)
  return length + 4
}

function popTag(length: number): number {
  if (view.getUint32(12) !== tag) return 0
  bytes.copyWithin(12, 16, length)
  return length - 4
}

console.log('ready')
while (process.ppid === parent) {
  // Two of struct pollfd, for POLLIN.
  bytes.set(new Uint8Array(Int32Array.of(outer, 1, inner, 1).buffer))
  poll(address, 2, 1_000)
  for (const [from, to] of [
    [outer, inner],
    [inner, outer],
  ] as const) {
    const count = read(from, address, size)
    if (count === eAgain) continue
    // The VM was unplugged.
    if (count < 0) process.exit()
    const length = vlan === 0 ? count : from === outer ? popTag(count) : pushTag(count)
    if (length > 0) write(to, address, length)
  }
}
