/** The time of a commit among 10 000 endpoints, against the same commit among 1000. */
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import { bridgePort, endpoint, putNetwork } from '../topology/fixture.ts'
import { median } from './bgp-learn.ts'
import type { Row } from './row.ts'

const commits = 1_000

function put(draft: Draft, number: number): void {
  const id = `e${number}`
  const hex = number.toString(16).padStart(4, '0')
  const mac = `02:01:00:00:${hex.slice(0, 2)}:${hex.slice(2)}`
  const addresses = [`10.7.${number >> 8}.${number & 255}`]
  draft.put('port', bridgePort(id, { stations: [{ mac, addresses }] }))
  draft.put('binding', { id, host: 'h1', interface: id })
  draft.put('endpoint', endpoint(id, { mac }))
}

async function storeWith(endpoints: number): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact(putNetwork)
  await store.transact((draft) => {
    for (let number = 0; number < endpoints; number++) put(draft, number)
  })
  return store
}

async function microsecondsOf(store: Store, number: number): Promise<number> {
  const startMs = performance.now()
  await store.transact((draft) => put(draft, number))
  return (performance.now() - startMs) * 1000
}

export async function benchStore(): Promise<readonly Row[]> {
  const [small, large] = [await storeWith(1_000), await storeWith(10_000)]
  const few: number[] = []
  const many: number[] = []
  for (let number = 10_000; number < 10_000 + commits; number++) {
    few.push(await microsecondsOf(small, number))
    many.push(await microsecondsOf(large, number))
  }
  // A validation that reads every object would take about seven times as long.
  const row = { name: 'commit-growth', unit: 'µs', ours: median(many), peer: median(few) }
  return [{ ...row, goal: 4, better: 'lower' }]
}
