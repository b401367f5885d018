/** A child process that holds some clients of a reverse proxy, because one process has too few descriptors for all. */
import { once } from 'node:events'
import { crowdAddress } from '../lab/traffic/crowd.ts'
import { addressOf, Service } from './exchanges.ts'

const [outside = '', proxy = '', backend = '', host = '', upstream = '', ...numbers] =
  process.argv.slice(2)
const [port = 0, first = 0, length = 0] = numbers.map(Number)
const clients = Array.from({ length }, (_, at) => ({
  from: addressOf(crowdAddress(first + at)),
  to: addressOf(host, port),
}))
const checks = [
  new Service('tcp', [outside, proxy], port).hold(clients),
  new Service('tcp', [proxy, backend], port).hold(
    clients.map(() => ({ to: addressOf(upstream, port) })),
  ),
]
process.send?.('held')
await once(process, 'message')
process.send?.(checks.reduce((sum, failures) => sum + failures(), 0))
await once(process, 'disconnect')
