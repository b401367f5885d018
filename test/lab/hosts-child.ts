/**
 * Sockets for endpoints on several hosts, and forged tunnel packets:
 *
 *   serve PORT GROUP                      reply to each datagram, including those to the multicast group
 *   call ADDRESS PORT COUNT WITNESS…      send one datagram, wait for COUNT replies and for each witness
 *                                         to reply to a sentinel, and print who replied to the datagram
 *   forge ADDRESS KEY MAC                 send a broadcast frame in a VXLAN header with that key
 */
import { createSocket } from 'node:dgram'
import { on } from 'node:events'
import { slowness } from './slowness.ts'

const [what = '', ...rest] = process.argv.slice(2)
const ready = (): boolean => process.stdout.write('ready\n')

function serve(port: number, group: string): void {
  const socket = createSocket({ type: 'udp4', reuseAddr: true })
  socket.on('message', (message, { address, port: from }) => socket.send(message, from, address))
  socket.bind(port, () => {
    socket.addMembership(group)
    ready()
  })
}

async function call(address: string, port: number, count: number, witnesses: readonly string[]) {
  const socket = createSocket('udp4')
  const [received, awaited] = [new Set<string>(), new Set(witnesses)]
  socket.bind(0, () => {
    socket.setBroadcast(true)
    socket.setMulticastTTL(4)
    socket.send('who', port, address)
  })
  const signal = AbortSignal.timeout(20_000 * slowness)
  try {
    for await (const [message, from] of on(socket, 'message', { signal })) {
      if (String(message) === 'sentinel') awaited.delete(from.address)
      // A witness that received the datagram answers it before it answers the sentinel.
      else if (received.add(from.address).size === count)
        for (const witness of witnesses) socket.send('sentinel', port, witness)
      if (awaited.size === 0) break
    }
  } finally {
    process.stdout.write(`${[...received].sort().join(' ')}\n`)
    socket.close()
  }
}

/** Sends a VXLAN header (RFC 7348), followed by a frame with an experimental EtherType (RFC 5342). */
function forge(address: string, key: number, mac: string): void {
  const header = Buffer.from([8, 0, 0, 0, key >>> 16, (key >>> 8) & 0xff, key & 0xff, 0])
  const source = Buffer.from(mac.replaceAll(':', ''), 'hex')
  const type = Buffer.from([0x88, 0xb5])
  const frame = Buffer.concat([Buffer.alloc(6, 0xff), source, type, Buffer.alloc(46, 0x2a)])
  const socket = createSocket('udp4')
  socket.send(Buffer.concat([header, frame]), 4789, address, () => socket.close())
}

if (what === 'serve') serve(Number(rest[0]), rest[1] ?? '')
else if (what === 'call') await call(rest[0] ?? '', Number(rest[1]), Number(rest[2]), rest.slice(3))
else forge(rest[0] ?? '', Number(rest[1]), rest[2] ?? '')
