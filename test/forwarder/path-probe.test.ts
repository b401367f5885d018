/** What the ways to other hosts carry is found out by trying. */
import test from 'ava'
import { limits, PathProbes } from '../../forwarder/path-probe.ts'

interface WayOptions {
  readonly promised: number
  /** Bytes of the largest packet that arrives. */
  carries: number
  /** Of ten packets so many are lost, whatever their size. */
  lossTenths?: number
}

/** Two hosts, `a` and `b`, with a way between them. */
function pair(way: WayOptions) {
  let nowMs = 0
  let sent = 0
  const found: number[] = []
  const queue: (() => void)[] = []
  const make = (other: () => PathProbes, own: string, peer: string) =>
    new PathProbes({
      promises: () => new Map([[peer, way.promised]]),
      send(_, message) {
        sent++
        const isLost = message.length > way.carries || (sent * 7) % 10 < (way.lossTenths ?? 0)
        if (!isLost) queue.push(() => other().receive(own, message.slice(), nowMs))
      },
      found: (_, mtu) => own === 'a' && found.push(mtu),
    })
  const a: PathProbes = make(() => b, 'a', 'b')
  const b: PathProbes = make(() => a, 'b', 'a')
  return {
    found,
    status: () => a.status()[0],
    sent: () => sent,
    run(ms: number) {
      for (const endMs = nowMs + ms; nowMs < endMs; nowMs += 50) {
        for (const one of [a, b]) {
          one.refreshHosts(nowMs)
          one.tick(nowMs)
        }
        for (const deliver of queue.splice(0)) deliver()
      }
    },
  }
}

test('a way that keeps the promise is left alone, and costs four packets a look', (t) => {
  const hosts = pair({ promised: 1450, carries: 1450 })
  hosts.run(limits.restMs * 4)
  t.deepEqual(hosts.found, [])
  t.like(hosts.status(), { mtu: 0, isSilent: false })
  t.true(hosts.sent() <= 5 * 4, `${hosts.sent()}`)
})

for (const carries of [1350, 1449, 576, 1000])
  test(`the largest packet that arrives is found within a minute: ${carries}`, (t) => {
    const way = { promised: 1450, carries: 1450 }
    const hosts = pair(way)
    hosts.run(limits.restMs / 2)
    way.carries = carries
    hosts.run(60_000)
    t.like(hosts.status(), { mtu: carries, promised: 1450 })
    way.carries = 1450
    hosts.run(60_000)
    t.like(hosts.status(), { mtu: 0 })
    t.deepEqual(hosts.found, [carries, 0])
  })

test('a way that gets narrower still is found again', (t) => {
  const way = { promised: 1450, carries: 1400 }
  const hosts = pair(way)
  hosts.run(60_000)
  way.carries = 1300
  hosts.run(90_000)
  t.deepEqual(hosts.found, [1400, 1300])
})

test('a host that nothing reaches is silent, which says nothing of sizes', (t) => {
  const way = { promised: 1450, carries: 0 }
  const hosts = pair(way)
  hosts.run(20_000)
  t.like(hosts.status(), { isSilent: true, mtu: 0 })
  way.carries = 1450
  hosts.run(20_000)
  t.like(hosts.status(), { isSilent: false, mtu: 0 })
  t.deepEqual(hosts.found, [])
})

test('lost packets alone make no way narrow', (t) => {
  const hosts = pair({ promised: 1450, carries: 1450, lossTenths: 3 })
  hosts.run(600_000)
  t.deepEqual(hosts.found, [])
})
