/** The cost of an invalidation: the number of datapath calls depends only on the flows with the tag. */
import test from 'ava'
import type { Datapath } from '../../datapath/datapath.ts'
import { FlowInstaller } from '../../forwarder/flow/installer.ts'
import { createKey, writeField } from '../../packet/flow-key.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'

const [everyone, selected, unused] = [1, 2, 3]

test('invalidating one tag among 10 000 flows touches its flows and no others', (t) => {
  const memory = new MemoryDatapath()
  const calls: string[] = []
  const datapath: Datapath = new Proxy(memory, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name)
      if (typeof value !== 'function') return value
      return (...given: readonly unknown[]): unknown => {
        calls.push(`${String(name)} ${String(given[0])}`)
        return Reflect.apply(value, target, given)
      }
    },
  })
  const flows = new FlowInstaller(datapath, () => 0, 65_000)
  const mask = createKey()
  mask[4] = 0xffff_ffff
  for (let index = 0; index < 10_000; index++) {
    const key = createKey()
    key[4] = index
    const tags = index % 1000 === 7 ? [everyone, selected] : [everyone]
    const basis = { tags, tagCount: tags.length, sources: [], endsMs: Number.POSITIVE_INFINITY }
    flows.install({ key, mask, actions: [{ kind: 'output', port: 1 }], ...basis })
  }
  const wanted = [...memory.flows()].filter(({ key }) => (key[4] ?? 0) % 1000 === 7)
  t.is(flows.table.size, 10_000)
  calls.length = 0
  flows.invalidate([selected])
  t.deepEqual(calls.toSorted(), wanted.map(({ id }) => `remove ${id}`).toSorted())
  t.is(calls.length, 10)
  t.is(flows.table.size, 9_990)
  t.is(flows.counters.invalidated, 10)
  t.is([...memory.flows()].length, 9_990)
  calls.length = 0
  flows.invalidate([selected, unused])
  t.deepEqual(calls, [])
})

test('a port without masks is reported only while that costs it many upcalls', (t) => {
  let nowMs = 0
  const datapath = new MemoryDatapath({ guard: true, masksMax: 64 })
  const flows = new FlowInstaller(datapath, () => nowMs, 65_000)
  let installed = 0
  const install = (count: number, maskOf: (at: number) => number) => {
    for (let at = 0; at < count; at++) {
      const [key, mask] = [createKey(), createKey()]
      writeField(key, 'inPort', 7)
      writeField(key, 'ipSrc', ++installed)
      writeField(mask, 'inPort', 0xffff_ffff)
      writeField(mask, 'ipSrc', 0xffff_ffff)
      writeField(mask, 'ipDst', maskOf(at))
      const basis = { tags: [], tagCount: 0, sources: [], endsMs: undefined }
      t.truthy(flows.install({ key, mask, actions: [{ kind: 'output', port: 1 }], ...basis }))
    }
    return flows.maskless.list(nowMs)
  }
  t.deepEqual(
    install(100, (at) => at),
    [],
  )
  t.true(datapath.counters().masks < 64)
  for (; nowMs < 300_000; nowMs += 60_000)
    t.deepEqual(
      install(500, () => 1000),
      [],
    )
  t.deepEqual(
    install(1_000, () => 1000),
    [7],
  )
  t.deepEqual(flows.maskless.list(nowMs + 60_000), [])
})
