/**
 * Each period that other tests shorten, once with its default value. A check asserts that the event
 * happens, and not before its time; a slow machine can only make it later. The checks wait side by side.
 */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { dockerId, networkBody } from '../../driver/agent.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { Engine } from '../../lab/engine.ts'
import type { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { joinUnderlay, startStore, stopStore } from '../../lab/hosts.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { post } from '../../socket-request.ts'
import { type Expected, waitFor } from '../../wait.ts'

let etcd: EtcdCluster | undefined
let engine: Engine
/** A second host, without Docker. */
let peer: Engine
/** A time before the second host and any network existed. */
let emptyAtMs: number

test.before(async () => {
  etcd = await startStore()
  const settings = { ...etcd.settings, MIDONET_UNDERLAY: '192.168.77.0/24' }
  engine = await Engine.start([], settings, ({ pid }) => joinUnderlay(String(pid), 0))
  emptyAtMs = performance.now()
  peer = await Engine.open()
  joinUnderlay(String(peer.pid), 1)
  await peer.startAgent('022', settings)
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
  await engine.sleeper('box', 'red')
  await engine.sleeper('client', 'red')
  await engine.put(['chain', { id: 'closed', name: 'closed' }])
  await engine.sleeper('member', 'name=red,driver-opt=org.midonet.security-groups=closed')
  await startTracked()
})

/** Starts a container behind a bridge's chain, whose connections are tracked as flow state. */
async function startTracked(): Promise<void> {
  const create = ['network', 'create', '-d', 'midonet', '--subnet', '10.2.0.0/24', 'blue']
  const id = (await engine.mustDocker(...create)).trim()
  const all = { condition: { flow: { is: 'forward' } }, action: { kind: 'accept' } }
  await engine.put(
    ['chain', { id: 'track' }],
    ['rule', { id: 'track', chain: 'track', position: 1, ...all }],
  )
  await engine.post('/v1/transaction', {
    operations: [{ op: 'patch', kind: 'bridge', id, value: { inboundChain: 'track' } }],
  })
  await engine.sleeper('tracked', 'blue')
}

test.after.always(async () => {
  await Promise.all([engine?.close(), peer?.close()])
  if (etcd !== undefined) await stopStore(etcd)
})

/** Milliseconds from `startMs` until the value is as expected. */
async function msUntil<T>(
  startMs: number,
  read: () => T | Promise<T>,
  expected: Expected<NoInfer<T>>,
  timeoutMs = 120_000,
): Promise<number> {
  await waitFor(String(read), read, expected, timeoutMs)
  return performance.now() - startMs
}

/** The status, shared by the checks that poll it: each request makes the agent query Docker. */
const status = (() => {
  let last: { readonly atMs: number; readonly value: ReturnType<Engine['status']> } | undefined
  return () => {
    const atMs = performance.now()
    if (last === undefined || atMs - last.atMs > 1_000) last = { atMs, value: engine.status() }
    return last.value
  }
})()

const forwarder = async () => (await status()).forwarding?.forwarder
const repairs = async () => (await status()).repairs.map(({ what }) => what).join('\n')

/** Docker's events make the reconciler run a pass two seconds later. */
async function causeEvent(): Promise<void> {
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--internal', 'event')
  await engine.mustDocker('network', 'rm', 'event')
}

/** Leftovers that the reconciler must find, and the events that make it look. */
const orphans = fixture(async () => {
  const startMs = performance.now()
  await engine.sh('ip link add mn00000000001 type veth peer name stray')
  const pluginSocket = `/proc/${engine.pid}/root/run/docker/plugins/midonet.sock`
  await post(
    pluginSocket,
    '/NetworkDriver.CreateNetwork',
    networkBody({ id: dockerId(7), subnet: '10.7.0.0/24' }),
  )
  await engine.sleeper('labelled', 'red', '--label', 'org.midonet.security-groups=missing')
  await causeEvent()
  return startMs
})

const pathFailure = fixture(async () => {
  const paths = async () => (await forwarder())?.paths.map(({ isSilent }) => isSilent)
  await waitFor('a path to the second host', paths, [false])
  // A first probe that had failed would show within these passes, and be repeated.
  await waitForPasses(engine, 'gateway', 2)
  await waitFor('a successful probe', paths, [false])
  await peer.sh(`nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; }
    add rule inet cut in meta l4proto udp drop'`)
  return msUntil(emptyAtMs, paths, [true])
})

const macAgeing = fixture(async () => {
  const mac = '02:aa:00:00:00:07'
  const startMs = performance.now()
  // With its own IP address, the container would change the MAC address of its endpoint instead.
  await engine.exec(
    'box',
    'sh',
    '-c',
    `ip address flush eth0; ip link set eth0 address ${mac}
    ip address add 10.1.0.200/24 dev eth0; ping -c 1 -W 5 10.1.0.1`,
  )
  const learned = async () => JSON.stringify(await engine.objects('learnedMac'))
  await waitFor('the MAC address to be learned', learned, (text) => text.includes(mac))
  return msUntil(startMs, learned, (text) => !text.includes(mac))
})

interface Check {
  readonly leastMs: number
  /** Causes the event and returns how long it took. */
  readonly measure: () => Promise<number>
}

const checks: Record<string, Check> = {
  'confirm: a stray link is removed after 3 s': {
    leastMs: 3_000,
    measure: async () => msUntil(await orphans(), repairs, /link mn00000000001.*removed/),
  },
  'grace: a network that Docker lacks is spared for 20 s and found by a later pass': {
    leastMs: 20_000,
    measure: async () => msUntil(await orphans(), repairs, /10\.7\.0\.0\/24.*removed/),
  },
  'eventLog: a problem is logged when it has lasted for 5 s': {
    leastMs: 5_000,
    measure: async () =>
      msUntil(await orphans(), () => engine.log('node'), /problem: container labelled/),
  },
  'gatewayCheck: without changes the host is checked every 3 s': {
    leastMs: 3 * 3_000,
    async measure() {
      const startMs = await orphans()
      await waitForPasses(engine, 'gateway', 1)
      await waitForPasses(engine, 'gateway', 3)
      return performance.now() - startMs
    },
  },
  'flowIdle: the unused flow of denied traffic expires after 30 s': {
    leastMs: 30_000,
    async measure() {
      await engine.isBlocked('client', await engine.address('member', 'red'))
      return msUntil(
        emptyAtMs,
        async () => (await forwarder())?.expired ?? 0,
        (count) => count > 0,
      )
    },
  },
  'macIdle: a learned MAC address is forgotten after 15 s': { leastMs: 15_000, measure: macAgeing },
  'pathProbe: a path that worked is probed again after 25 s': {
    leastMs: 25_000,
    measure: pathFailure,
  },
  'stateFile: the connection state is written every 10 s': {
    // The file is stamped a moment after its period begins.
    leastMs: 9_000,
    async measure() {
      // The first line is followed by the time of writing.
      const writtenAtMs = () => {
        const bytes = readFileSync(`/proc/${engine.pid}/root/run/midonet/flow-state`)
        return bytes.readDoubleLE(bytes.indexOf('\n') + 1)
      }
      const next = async (previous: number) => {
        const read = async () => {
          // The file is only rewritten while there are connections.
          await engine.reaches('tracked', '10.2.0.1')
          return writtenAtMs()
        }
        return waitFor('the state file to be written', read, (ms) => ms !== previous, 120_000)
      }
      const first = await next(writtenAtMs())
      return Math.ceil((await next(first)) - first)
    },
  },
  // It is renewed every 2.5 s, so the kill may find it with 7.5 s left, or less on a busy machine.
  'lease: a killed agent counts as alive for up to 10 s': {
    leastMs: 4_000,
    async measure() {
      // These need the second host.
      await Promise.allSettled([pathFailure(), macAgeing()])
      const alive = async () => (await engine.objects('hostAlive')).length
      await waitFor('both hosts', alive, 2)
      const startMs = performance.now()
      await peer.stopAgent('KILL')
      return msUntil(startMs, alive, 1)
    },
  },
}

if (isLong)
  checks['pendingDeletion: a stray link that may carry traffic is removed after 3 min'] = {
    leastMs: 180_000,
    async measure() {
      const startMs = performance.now()
      await engine.sh(`ip link add mn00000000002 up type veth peer name stray netns outside
        ip -n outside link set stray up`)
      return msUntil(startMs, repairs, /link mn00000000002.*removed/, 360_000)
    },
  }

/** Starts all checks. A failure is kept for the test that it belongs to. */
const measured = fixture(async () => {
  const started = Object.entries(checks).map(([title, { measure }]) => [title, measure()] as const)
  await Promise.allSettled(started.map(([, result]) => result))
  return new Map(started)
})

for (const [title, { leastMs }] of Object.entries(checks))
  test.serial(title, async (t) => {
    const ms = (await (await measured()).get(title)) ?? 0
    t.log(`${Math.round(ms)} ms`)
    t.true(ms >= leastMs)
  })
