/**
 * An endpoint that probes all other endpoints:
 *
 *   mesh PORT ADDRESS…       echo datagrams; for each line of input, probe all addresses and print
 *                            those that did not reply in time
 */
import { createSocket } from 'node:dgram'
import { createInterface } from 'node:readline'

const [portText = '', ...addresses] = process.argv.slice(2)
const port = Number(portText)
const limits = { patienceMs: 250, againMs: 50 } as const
const socket = createSocket('udp4')
let round = 0
let missing = new Set<string>()
let finish = (): void => {}

socket.on('message', (message, from) => {
  const [what, number] = message.toString().split(' ')
  if (what === 'ask') socket.send(`answer ${number}`, from.port, from.address)
  else if (Number(number) === round && missing.delete(from.address) && missing.size === 0) finish()
})
// A missing route or an unresolved neighbor counts as a missing reply.
socket.on('error', () => {})

function call(): Promise<void> {
  round += 1
  missing = new Set(addresses)
  const send = (): void => {
    for (const address of missing) socket.send(`ask ${round}`, port, address, () => {})
  }
  const again = setInterval(send, limits.againMs)
  const late = new Promise<void>((resolve) => {
    finish = resolve
    setTimeout(resolve, limits.patienceMs)
  })
  send()
  return late.finally(() => clearInterval(again))
}

socket.bind(port, async () => {
  process.stdout.write('ready\n')
  for await (const _ of createInterface({ input: process.stdin })) {
    await call()
    process.stdout.write(`${[...missing].join(' ')}\n`)
  }
  socket.close()
})
