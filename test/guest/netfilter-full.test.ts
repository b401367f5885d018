/**
 * Compares a full eBPF connection table with a full table of nf_conntrack. It needs a machine of its own, because the
 * size of netfilter's table applies to all namespaces.
 */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { Clients } from '../datapath/busy-server.ts'
import { TrackedNet } from '../datapath/suite-track.ts'
import { routeThroughNetfilter } from '../lab/datapath/netfilter-router.ts'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'
import { openTapWorld } from '../lab/datapath/tap-world.ts'

const size = 1_024

function serve(clients: Clients) {
  const idle = clients.hold(size / 2)
  const answers = clients.ask(2 * size)
  clients.floodSyns(2 * size)
  const afterFloods = clients.hold(100)
  const held = idle + afterFloods + clients.hold(size)
  return { idle, answers, afterFloods, held, lost: held - clients.alive() }
}

test('a full table evicts and keeps what netfilter does', (t) => {
  t.timeout(900_000)
  execFileSync('sh', [
    '-ec',
    `PATH=/usr/sbin:/usr/bin:/sbin:/bin
    /run/modprobe nf_conntrack
    echo ${size} >/proc/sys/net/netfilter/nf_conntrack_buckets
    echo ${size} >/proc/sys/net/netfilter/nf_conntrack_max`,
  ])
  enterFreshNetwork()
  const theirs = serve(new Clients(routeThroughNetfilter()))
  const taps = ['mda', 'mdb', 'mdc'].map((name) => new TapPort(name))
  const { world, connections } = openTapWorld(t, taps, { connections: size, hasSoftLimits: true })
  const tracked = new TrackedNet(world)
  connections.limit(tracked.zone, size / 4)
  const ours = serve(Clients.of(tracked, 'peer'))
  t.log(JSON.stringify({ ours, theirs }))
  for (const result of [ours, theirs]) t.like(result, { idle: size / 2, lost: 0 })
  t.true(theirs.held <= size && theirs.answers > size, 'netfilter has both refused and evicted')
  // Netfilter searches only a few buckets for an entry to evict, so it loses some of these.
  t.like(ours, { answers: 2 * size, afterFloods: 100 })
  t.true(ours.held > 0.7 * theirs.held, 'only a quarter is left for other containers')
})
