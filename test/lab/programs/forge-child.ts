/** A forged tunnel packet. The arguments are the address of a host, a tunnel key and the frame's source MAC. */
import { createSocket } from 'node:dgram'

/** Sends a VXLAN header (RFC 7348), followed by a frame with an experimental EtherType (RFC 5342). */
function forge(address: string, key: number, mac: string): void {
  const header = Buffer.from([8, 0, 0, 0, key >>> 16, (key >>> 8) & 0xff, key & 0xff, 0])
  const source = Buffer.from(mac.replaceAll(':', ''), 'hex')
  const type = Buffer.from([0x88, 0xb5])
  const frame = Buffer.concat([Buffer.alloc(6, 0xff), source, type, Buffer.alloc(46, 0x2a)])
  const socket = createSocket('udp4')
  socket.send(Buffer.concat([header, frame]), 4789, address, () => socket.close())
}

const [, , address = '', key, mac = ''] = process.argv
forge(address, Number(key), mac)
