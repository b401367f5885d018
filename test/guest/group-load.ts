/**
 * Runs in a guest, best with `npm run vm -- --icount`: `group-load.js ours|peer|ovn`. New TCP
 * connections between two namespaces, one after the other, into the group of group-world.ts. All that
 * runs meanwhile counts: both ends' TCP, and whatever each side does in the background. Then
 * those of echo-load.ts, in bursts: longer ones would reach a port's limit. Prints one line of JSON.
 */
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { median } from '../bench/docker.ts'
import { enterFreshNetwork } from '../lab/datapath/tap-port.ts'
import { openEchoes } from './echo-load.ts'
import { LoadError, runTool, startOurs, startOvn, startPeer } from './flow-sides.ts'
import { client, furnish, inside } from './flow-stations.ts'
import { firstPort, groupStations } from './group-world.ts'

const [side = 'ours'] = process.argv.slice(2)
const load = new URL('../bench/connection-load.js', import.meta.url).pathname
const [a, b] = groupStations
/** Longer than the pause between two scans of the connection table. */
const seconds = 6
/** Until each side has tidied up after its start: Node collects garbage some seconds later. */
const settleMs = 30_000
/** The number of attempts to reach the server. */
const tries = 50
const [bursts, burstSize] = [5, 4_000]

// OVN has two entries for each connection.
runTool('sh', [
  '-ec',
  'busybox modprobe nf_conntrack; sysctl -qw net.netfilter.nf_conntrack_max=262144',
])
enterFreshNetwork()
for (const { name, link, mac, address } of groupStations) furnish(name, link, mac, `${address}/24`)
for (const [own, other] of [[a, b] as const, [b, a] as const])
  runTool('ip', ['-n', own.name, 'neigh', 'add', other.address, 'lladdr', other.mac, 'dev', 'eth0'])
const child = side === 'ours' ? (await startOurs('group'))[0] : undefined
if (side === 'peer') startPeer('group')
if (side === 'ovn') startOvn()
const server = inside('b', process.execPath, load, 'answer', `${firstPort}`)
await sleep(settleMs)
await untilServed()
const connectionsPerSecond = Math.round(connect(seconds))
const tracked = Number(readFileSync('/proc/sys/net/netfilter/nf_conntrack_count', 'utf8'))
if (tracked < connectionsPerSecond) throw new LoadError(`only ${tracked} connections were tracked`)
checkClosed()
server.kill('SIGKILL')
const echo = openEchoes()
// Until its flows are there.
echo(burstSize)
const echoesPerSecond = Math.round(median(Array.from({ length: bursts }, () => echo(burstSize))))
child?.kill('SIGKILL')
console.log(JSON.stringify({ side, connectionsPerSecond, echoesPerSecond, tracked }))
process.exit(0)

function connect(forSeconds: number): number {
  return Number(client(process.execPath, load, 'ask', b.address, `${firstPort}`, `${forSeconds}`))
}

/** Flows are there when the figure is taken. */
async function untilServed(): Promise<void> {
  for (let left = tries; ; left--) {
    try {
      connect(1)
      return
    } catch (error) {
      if (!(error instanceof LoadError) || left === 0) throw error
      await sleep(200)
    }
  }
}

/** @throws LoadError if traffic that the group denies arrives */
function checkClosed(): void {
  const said = client('sh', '-c', `busybox ping -c 1 -w 1 ${b.address} || true`)
  if (!said.includes(' 0 packets received')) throw new LoadError(`the group is open: ${said}`)
}
