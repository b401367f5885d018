import { EventEmitter } from 'node:events'
import test from 'ava'
import { limits, ProxySlots, sourceOf } from '../../driver/proxy-slots.ts'

class Client extends EventEmitter {
  isOpen = true

  resetAndDestroy() {
    this.isOpen = false
    this.emit('close')
  }
}

function open(slots: ProxySlots, count: number, port: number, address: (n: number) => string) {
  return Array.from({ length: count }, () => new Client()).filter((client, n) =>
    slots.take(client, port, sourceOf(address(n)), 0),
  )
}

const countOpen = (clients: readonly Client[]) => clients.filter(({ isOpen }) => isOpen).length

test('a client that fills a port, from any addresses of its /64, locks no other out', (t) => {
  const slots = new ProxySlots(Number.POSITIVE_INFINITY)
  const early = open(slots, 10, 80, () => '2001:db8:1::1')
  const noisy = open(slots, 2_000, 80, (n) => `2001:db8:2::${n.toString(16)}`)
  const late = open(slots, 10, 80, () => '::1')
  t.deepEqual([early, late, noisy].map(countOpen), [10, 10, limits.perPort - 20])
  t.deepEqual(slots.full.list(0), [80])
  t.deepEqual(slots.full.list(60_000), [])
})

test('full ports leave room for the port of another container', (t) => {
  const slots = new ProxySlots(100)
  const noisy = [1, 2, 3, 4].flatMap((port) => open(slots, 100, port, (n) => `2001:db8:${n}::1`))
  t.is(countOpen(open(slots, 10, 80, () => '2001:db8::1')), 10)
  t.is(countOpen(noisy), 90)
  t.false(slots.full.list(0).includes(80))
  for (const client of noisy) client.resetAndDestroy()
  t.is(countOpen(open(slots, 200, 81, () => '::1')), 90)
})
