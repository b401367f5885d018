/**
 * The one-way latency of a connection's first packet between two namespaces, which share a monotonic clock:
 *
 *     node first-packet.js echo ADDRESS…              print `ready`, then reply with each packet's latency
 *     node first-packet.js send FROM COUNT ADDRESS…   send to the addresses in rotation, each packet from
 *                                                     a new source port, starting at FROM
 *
 * The sender prints one line per packet: the destination, the source that the receiver saw, and nanoseconds.
 */
import { createSocket } from 'node:dgram'

const port = 7100
const patienceMs = 2_000

function echo(addresses: readonly string[]): void {
  let waiting = addresses.length
  for (const address of addresses) {
    const socket = createSocket('udp4')
    socket.on('message', (message, from) => {
      const ns = process.hrtime.bigint() - message.readBigUInt64LE()
      socket.send(`${address} ${from.address} ${ns}`, from.port, from.address)
    })
    socket.bind(port, address, () => {
      if (--waiting === 0) process.stdout.write('ready\n')
    })
  }
}

/** Sends one packet from port `from`, and returns the receiver's report or a timeout marker. */
function send(from: number, address: string): Promise<string> {
  return new Promise((resolve) => {
    const socket = createSocket('udp4')
    const finish = (text: string): void => {
      clearTimeout(timer)
      socket.close(() => resolve(text))
    }
    const timer = setTimeout(() => finish(`${address} silence 0`), patienceMs)
    socket.on('message', (message) => finish(String(message)))
    socket.bind(from, () => {
      const sent = Buffer.alloc(32)
      sent.writeBigUInt64LE(process.hrtime.bigint())
      socket.send(sent, port, address)
    })
  })
}

const [what = '', ...words] = process.argv.slice(2)
if (what === 'echo') echo(words)
else {
  const [first = '', count = '', ...addresses] = words
  for (let at = 0; at < Number(count); at++)
    for (const address of addresses) {
      const answer = await send(Number(first) + at, address)
      process.stdout.write(`${answer}\n`)
      if (answer.includes('silence')) process.exit(0)
    }
}
