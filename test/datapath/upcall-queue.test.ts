import test from 'ava'
import { table } from '../../datapath/ebpf/layout.ts'
import type { RawUpcall } from '../../datapath/ebpf/tap.ts'
import { limits, UpcallQueue } from '../../datapath/ebpf/upcall-queue.ts'

/** A queue on a fake TAP device. A packet's `tunnelId` is its number. */
function open() {
  const view = new DataView(new ArrayBuffer(table.size))
  const device: RawUpcall[] = []
  const drops: number[] = []
  let read = 0
  const reader = {
    next: () => (read < device.length ? (device[read++] ?? 'none') : 'none'),
  } as const
  const queue = new UpcallQueue(reader, { view }, (port) => drops.push(port))
  const send = (inPort: number, count: number, size = 64, tunnelSrc = 0) => {
    const common = { reason: 'miss', recircState: 0, offload: undefined } as const
    const packet = new Uint8Array(size)
    for (let tunnelId = 0; tunnelId < count; tunnelId++)
      device.push({ ...common, inPort, tunnelId, tunnelSrc, packet })
    view.setUint32(table.upcalls, device.length, true)
  }
  const takeAll = () => {
    const all: RawUpcall[] = []
    for (let next = queue.next(); typeof next === 'object'; next = queue.next()) all.push(next)
    return all
  }
  return { queue, send, takeAll, drops }
}

test('the remote hosts of a tunnel port take turns, and each keeps its order', (t) => {
  const { queue, send, takeAll } = open()
  send(5, 3_000, 64, 0x0a00_0001)
  send(5, 1, 64, 0x0a00_0002)
  const all = takeAll()
  t.true(all.findIndex(({ tunnelSrc }) => tunnelSrc === 0x0a00_0002) < 100)
  t.deepEqual(
    all.flatMap(({ tunnelSrc, tunnelId }) => (tunnelSrc === 0x0a00_0001 ? [tunnelId] : [])),
    Array.from({ length: 3_000 }, (_, n) => n),
  )
  t.false(queue.hasWaiting)
})

test('full queues drop the packets of the longest ones', (t) => {
  const { queue, send, takeAll, drops } = open()
  const size = 60_000
  for (let port = 1; port <= 8; port++) send(port, 100, size)
  send(9, 3, size)
  const all = takeAll()
  t.is(all.filter(({ inPort }) => inPort === 9).length, 3)
  t.true((all.length - 803 / limits.readsPerUpcall - 1) * size <= limits.totalSize)
  t.deepEqual([queue.dropped, drops.length], [803 - all.length, 803 - all.length])
})
