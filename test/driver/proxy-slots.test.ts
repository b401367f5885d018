import test from 'ava'
import { ProxySlots, type SlotUser, sourceOf } from '../../driver/port-proxy/slots.ts'

type Client = SlotUser & { isOpen: boolean }

function open(slots: ProxySlots, count: number, port: number, address: (n: number) => string) {
  return Array.from({ length: count }, (_, n) => {
    const reset = () => {
      client.isOpen = false
    }
    const client: Client = { port, source: sourceOf(address(n)), isOpen: true, reset }
    slots.take(client)
    return client
  })
}

const countOpen = (clients: readonly Client[]) => clients.filter(({ isOpen }) => isOpen).length

test('a client that fills a port, from any addresses of its /64, locks no other out', (t) => {
  const full = new Set<number>()
  const slots = new ProxySlots((port) => full.add(port), 4_000, 1_000)
  const early = open(slots, 10, 80, () => '2001:db8:1::1')
  const noisy = open(slots, 2_000, 80, (n) => `2001:db8:2::${n.toString(16)}`)
  const late = open(slots, 10, 80, () => '::1')
  t.deepEqual([early, late, noisy].map(countOpen), [10, 10, 980])
  t.deepEqual([...full], [80])
})

test('full ports leave room for the port of another container', (t) => {
  const full = new Set<number>()
  const slots = new ProxySlots((port) => full.add(port), 100)
  const noisy = [1, 2, 3, 4].flatMap((port) => open(slots, 100, port, (n) => `2001:db8:${n}::1`))
  t.is(countOpen(open(slots, 10, 80, () => '2001:db8::1')), 10)
  t.is(countOpen(noisy), 90)
  t.false(full.has(80))
  for (const client of noisy) slots.release(client)
  t.is(countOpen(open(slots, 200, 81, () => '::1')), 90)
})
