/**
 * Runs in a guest, preferably with `npm run vm -- --icount`: `steady-load.js ours|peer`. Measures a TCP
 * stream and round trips between two namespaces after all flows are installed. The cost is then that of the
 * module and of the flows' actions. Prints one line of JSON.
 */
import { enterFreshNetwork } from '../lab/datapath/tap-port.ts'
import { LoadError, startOurs, startPeer } from './flow-sides.ts'
import { client, furnish, inside } from './flow-stations.ts'
import { stationMac } from './flow-world.ts'

const [side = 'ours'] = process.argv.slice(2)
const seconds = '2'
const address = '10.1.0.2'
/** The number of attempts to reach a server. */
const tries = 50

enterFreshNetwork()
furnish('a', 'mda', stationMac(0x0a, 0), '10.1.0.1/24')
furnish('b', 'mdb', stationMac(0x0b, 0), `${address}/24`)
const child = side === 'ours' ? (await startOurs(''))[0] : undefined
if (child === undefined) startPeer('')
const servers = [inside('b', 'iperf3', '-s'), inside('b', 'sockperf', 'server', '-p', '11111')]
// Addresses and flows are there when the figures are taken.
await untilServed()
const mbitPerSecond = stream()
const tripsPerSecond = roundTrips()
for (const server of servers) server.kill('SIGKILL')
child?.kill('SIGKILL')
console.log(JSON.stringify({ side, mbitPerSecond, tripsPerSecond }))
process.exit(0)

async function untilServed(): Promise<void> {
  let last: unknown
  for (let left = tries; left > 0; left--) {
    try {
      client('iperf3', '-c', address, '-t', '1')
      client('sockperf', 'ping-pong', '-i', address, '-t', '1')
      return
    } catch (error) {
      if (!(error instanceof LoadError)) throw error
      last = error
      await new Promise((resolve) => setTimeout(resolve, 200))
    }
  }
  throw last
}

function stream(): number {
  const text = client('iperf3', '-c', address, '-J', '-t', seconds, '-O', '1')
  return Math.round(JSON.parse(text).end.sum_received.bits_per_second / 1e6)
}

/** From the median latency of one way. */
function roundTrips(): number {
  const text = client('sockperf', 'ping-pong', '-i', address, '-t', seconds)
  const oneWayUs = Number(/percentile 50\.000 = +([\d.]+)/.exec(text)?.[1])
  return Math.round(1e6 / (2 * oneWayUs))
}
