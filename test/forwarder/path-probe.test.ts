/** Path MTU probing between hosts. */
import test from 'ava'
import { limits, PathProbes } from '../../forwarder/path-probe.ts'
import { Cluster } from './cluster.ts'

interface PathOptions {
  readonly promised: number
  /** The size of the largest packet that the path delivers, in bytes. */
  carries: number
  /** The number of packets in ten that are lost regardless of size. */
  lossTenths?: number
  /** The time that a packet takes, including its wait for a busy agent. */
  delayMs?: number
  /** Whether the other agent is known to be down. */
  isAgentDown?: boolean
}

/** Builds two hosts, `a` and `b`, and the path between them. */
function pair(underlay: PathOptions) {
  let nowMs = 0
  let sent = 0
  const found: number[] = []
  const queue: { dueMs: number; deliver: () => void }[] = []
  const make = (other: () => PathProbes, own: string, peer: string) =>
    new PathProbes({
      promises: () => new Map(underlay.isAgentDown ? [] : [[peer, underlay.promised]]),
      send(_, message) {
        sent++
        const isLost =
          message.length > underlay.carries || (sent * 7) % 10 < (underlay.lossTenths ?? 0)
        const deliver = () => other().receive(own, message.slice(), nowMs)
        if (!isLost) queue.push({ dueMs: nowMs + (underlay.delayMs ?? 0), deliver })
      },
      silenceChanged() {},
      found: (_, mtu) => own === 'a' && mtu !== (found.at(-1) ?? 0) && found.push(mtu),
    })
  const a: PathProbes = make(() => b, 'a', 'b')
  const b: PathProbes = make(() => a, 'b', 'a')
  return {
    found,
    status: () => a.status()[0],
    sent: () => sent,
    probeNow: () => a.probeNow(nowMs),
    run(ms: number) {
      for (const endMs = nowMs + ms; nowMs < endMs; nowMs += 50) {
        for (const prober of [a, b]) {
          prober.refreshHosts(nowMs)
          prober.tick(nowMs)
        }
        const due = queue.filter(({ dueMs }) => dueMs <= nowMs).length
        for (const { deliver } of queue.splice(0, due)) deliver()
      }
    },
  }
}

test('a path with the expected MTU is not limited, and costs four packets per probe round', (t) => {
  const hosts = pair({ promised: 1450, carries: 1450 })
  hosts.run(limits.restMs * 4)
  t.deepEqual(hosts.found, [])
  t.like(hosts.status(), { mtu: 0, isSilent: false })
  t.true(hosts.sent() <= 5 * 4, `${hosts.sent()}`)
})

for (const carries of [1350, 1449, 576, 1000])
  test(`the path MTU is found within a minute: ${carries}`, (t) => {
    const underlay = { promised: 1450, carries: 1450 }
    const hosts = pair(underlay)
    hosts.run(limits.restMs / 2)
    underlay.carries = carries
    hosts.run(60_000)
    t.like(hosts.status(), { mtu: carries, promised: 1450 })
    underlay.carries = 1450
    hosts.run(60_000)
    t.like(hosts.status(), { mtu: 0 })
    t.deepEqual(hosts.found, [carries, 0])
  })

test('a further decrease of the path MTU is detected', (t) => {
  const underlay = { promised: 1450, carries: 1400 }
  const hosts = pair(underlay)
  hosts.run(60_000)
  underlay.carries = 1300
  hosts.run(90_000)
  t.deepEqual(hosts.found, [1400, 1300])
})

test('a reduced MTU ends if the path was repaired while the other agent was down', (t) => {
  const underlay = { promised: 1450, carries: 1350, isAgentDown: false }
  const hosts = pair(underlay)
  hosts.run(60_000)
  Object.assign(underlay, { carries: 1450, isAgentDown: true })
  hosts.run(60_000)
  t.deepEqual(hosts.found, [1350])
  underlay.isAgentDown = false
  hosts.run(60_000)
  t.deepEqual(hosts.found, [1350, 0])
})

test('a tunnel stops counting as down as soon as the other agent is known to be down', (t) => {
  const cluster = new Cluster(['h1', 'h2'])
  const silences = () =>
    cluster
      .host('h1')
      .forwarder.status()
      .paths.map(({ isSilent }) => isSilent)
  cluster.host('h2').isDead = true
  cluster.run(35_000)
  t.deepEqual(silences(), [true])
  cluster.remove('hostAlive', 'h2')
  t.deepEqual(silences(), [])
})

test('an unreachable host is reported as silent, without a path MTU', (t) => {
  const underlay = { promised: 1450, carries: 0 }
  const hosts = pair(underlay)
  hosts.run(20_000)
  t.like(hosts.status(), { isSilent: true, mtu: 0 })
  underlay.carries = 1450
  hosts.run(20_000)
  t.like(hosts.status(), { isSilent: false, mtu: 0 })
  t.deepEqual(hosts.found, [])
})

test('the late reply of a busy agent shows that the tunnel works', (t) => {
  const busy = pair({ promised: 1450, carries: 1450, delayMs: 1_200 })
  for (let seconds = 0; seconds < 60; seconds++) {
    busy.run(1_000)
    t.like(busy.status(), { isSilent: false, mtu: 0 })
  }
  const stalled = pair({ promised: 1450, carries: 1450, delayMs: 3_000 })
  stalled.run(6_500)
  t.like(stalled.status(), { isSilent: false, isPending: false, mtu: 0 })
})

test('the late reply of a busy agent also counts on a path with a reduced MTU', (t) => {
  const underlay = { promised: 1450, carries: 1350, delayMs: 0 }
  const hosts = pair(underlay)
  hosts.run(60_000)
  underlay.delayMs = 1_200
  for (let seconds = 0; seconds < 90; seconds++) {
    hosts.run(1_000)
    t.like(hosts.status(), { isSilent: false, mtu: 1350 })
  }
  underlay.carries = 1450
  hosts.run(60_000)
  t.deepEqual(hosts.found, [1350, 0])
})

test('packet loss alone does not lower the path MTU', (t) => {
  const hosts = pair({ promised: 1450, carries: 1450, lossTenths: 3 })
  hosts.run(600_000)
  t.deepEqual(hosts.found, [])
})

test('a probe on request finds a new host and a new failure without waiting for the interval', (t) => {
  const underlay = { promised: 1450, carries: 1450 }
  const hosts = pair(underlay)
  hosts.probeNow()
  t.like(hosts.status(), { isPending: true })
  hosts.run(100)
  t.like(hosts.status(), { isPending: false, isSilent: false })
  underlay.carries = 0
  hosts.probeNow()
  hosts.run(3_000)
  t.like(hosts.status(), { isPending: true, isSilent: false })
  hosts.run(1_000)
  t.like(hosts.status(), { isPending: false, isSilent: true })
})
