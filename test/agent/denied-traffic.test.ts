/** The history of denied traffic: name resolution, persistence, the flow log, and the filters of `midonet flows`. */
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { type DeniedFlow, DeniedTraffic, limits } from '../../agent/flows/denied.ts'
import { chooseFlows } from '../../agent/flows/list.ts'
import { FlowLog, limits as logLimits } from '../../agent/flows/log.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'

const folder = () => mkdtempSync(join(tmpdir(), 'midonet-flows-'))

async function storeWithRule() {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('chain', { id: 'c', name: 'shop' })
    draft.put('rule', { id: 'r', chain: 'c', position: 7, action: { kind: 'drop' } })
  })
  return store
}

const denial = (n: number, more: Partial<Denial> = {}): Denial => ({
  ...{ from: '', to: '', src: `192.0.2.${n % 250}`, dst: '10.0.0.2', protocol: 6, port: 1000 + n },
  ...{ reason: 'rule-drop', by: 'r', isObserved: false, packets: 2 },
  ...{ firstMs: Date.now() - 1000, lastMs: Date.now() },
  ...more,
})

test('denied traffic is reported with its cause, accumulates, and survives an agent restart', async (t) => {
  const [store, file] = [await storeWithRule(), join(folder(), 'refused')]
  const updates: number[] = []
  const open = () =>
    new DeniedTraffic({
      ...{ file, reader: () => store, names: () => new Map() },
      onUpdate: (_, packets) => updates.push(packets),
    })
  const before = open()
  before.add([denial(1)])
  before.add([denial(1, { packets: 3 }), denial(2)])
  before.close()
  const [latest, first] = open().listWithCodes()
  t.like(latest, { port: 1002, packets: 2, protocol: 'tcp' })
  t.like(first, {
    ...{ from: '192.0.2.1', to: '10.0.0.2', packets: 5, verdict: 'refused' },
    cause: 'rule 7 of shop drops all remaining traffic',
    causeCode: 'rule',
  })
  t.deepEqual(updates, [2, 3, 2])
})

test('a file without cause codes, as release 472bb45 wrote it, is loaded', async (t) => {
  const [store, file] = [await storeWithRule(), join(folder(), 'refused')]
  const time = new Date().toISOString()
  const flow = {
    from: 'web',
    to: 'db',
    src: '10.0.0.1',
    dst: '10.0.0.2',
    protocol: 'tcp',
    port: 22,
    verdict: 'refused',
    cause: 'a rule drops it',
    packets: 9,
    first: time,
    last: time,
  }
  writeFileSync(file, `${JSON.stringify(flow)}\n`)
  const settings = { file, reader: () => store, names: () => new Map(), onUpdate: () => undefined }
  t.deepEqual(new DeniedTraffic(settings).list(), [flow])
})

test('the number of stored entries is bounded', async (t) => {
  const store = await storeWithRule()
  const traffic = new DeniedTraffic({
    ...{ file: join(folder(), 'refused'), reader: () => store },
    ...{ names: () => new Map(), onUpdate: () => undefined },
  })
  traffic.add(Array.from({ length: limits.kept + 500 }, (_, n) => denial(n)))
  t.is(traffic.list().length, limits.kept)
  traffic.close()
})

test('a connection is logged once, and again each minute', (t) => {
  const file = join(folder(), 'flows.log')
  let nowMs = 0
  const log = new FlowLog(file, () => nowMs)
  const flow: DeniedFlow = {
    ...{ from: 'we"b\n', to: 'db', src: '10.0.0.1', dst: '10.0.0.2', protocol: 'tcp', port: 22 },
    ...{ verdict: 'refused', cause: 'security group db accepts nothing', packets: 9 },
    ...{ first: '2026-01-01T00:00:00.000Z', last: '2026-01-01T00:00:01.000Z' },
  }
  for (let n = 0; n < 10; n++) log.add(flow, 1)
  nowMs = logLimits.againMs
  log.add(flow, 1)
  const lines = readFileSync(file, 'utf8').trim().split('\n')
  t.deepEqual(
    lines.map((line) => JSON.parse(line).packets),
    [1, 10],
  )
  t.like(JSON.parse(lines[0] ?? ''), { from: 'we"b\n', to: 'db', port: 22, verdict: 'refused' })
})

test('midonet flows filters by name, address, port and verdict', (t) => {
  const line = {
    src: '10.0.0.1',
    dst: '10.0.0.2',
    protocol: 'tcp',
    port: 80,
    cause: '',
    packets: 1,
  }
  const passed = [{ ...line, from: 'web', to: 'db', verdict: 'passed', last: '2' }] as const
  const denials = [
    ...[
      {
        ...line,
        from: 'shop.2.abc',
        to: 'db',
        port: 22,
        verdict: 'refused',
        first: '1',
        last: '3',
      },
    ],
  ] as DeniedFlow[]
  const ports = (filter: Parameters<typeof chooseFlows>[2]) =>
    chooseFlows(passed, denials, filter).map(({ port }) => port)
  t.deepEqual(ports({}), [22, 80])
  t.deepEqual(ports({ dropped: true }), [22])
  t.deepEqual(ports({ from: 'shop' }), [22])
  t.deepEqual(ports({ from: 'web' }), [80])
  t.deepEqual(ports({ to: '10.0.0.2' }), [22, 80])
  t.deepEqual(ports({ port: 80 }), [80])
})
