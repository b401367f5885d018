/** The entries that a flow depends on stay alive while the flow carries packets. */
import test from 'ava'
import { FlowInstaller } from '../../forwarder/flow/installer.ts'
import { createKey } from '../../packet/flow-key.ts'
import type { Aging } from '../../simulator/walk/outcome.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'

for (const count of [0, 1, 2, 3])
  test(`an active flow keeps the entries that it depends on alive: ${count} entries`, (t) => {
    let nowMs = 1000
    const datapath = new MemoryDatapath({ now: () => nowMs })
    const flows = new FlowInstaller(datapath, () => nowMs, 100)
    const entries = Array.from({ length: count }, (): Aging => ({ lastSeenMs: 0 }))
    // The simulation owns the list and reuses it.
    const sources = [...entries]
    const basis = { tags: [1], tagCount: 1, sources, endsMs: undefined }
    flows.install({ key: createKey(), mask: createKey(), actions: [], ...basis })
    sources.length = 0
    sources.push({ lastSeenMs: 0 })
    nowMs = 2000
    flows.sweep()
    t.deepEqual(
      entries.map(({ lastSeenMs }) => lastSeenMs),
      entries.map(() => 1000),
    )
    t.is(sources[0]?.lastSeenMs, 0)
  })
