/** The egress modes of the containers in released stores. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { currentModes } from '../../gateway/uplink/egress.ts'
import { endpointsOf, isRouted } from '../../gateway/uplink/routed-subnet.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { fixtureOf, releases } from '../compat/releases.ts'

/** Returns whether each address of a running container is routed. */
function containerModes(store: Store): readonly (readonly [string, boolean])[] {
  return store.list('uplink').flatMap((uplink) => {
    const routed = currentModes(uplink) ?? { subnets: [], overrides: [] }
    return endpointsOf(store, uplink).flatMap((endpoint) =>
      addressesOfEndpoint(endpoint).map(
        (ip) => [ip, isRouted(store, routed, endpoint.id, ip)] as const,
      ),
    )
  })
}

async function imported(text: string): Promise<Store> {
  const store = await openMemoryStore()
  await importText(store, text)
  return store
}

for (const release of releases)
  test(`containers of ${release} keep their egress mode`, async (t) => {
    const store = await imported(readFileSync(fixtureOf(release, 'export.jsonl'), 'utf8'))
    const host = store.list('uplink')[0]?.host ?? ''
    const modes = containerModes(store)
    // 544a776 had no routed mode.
    t.true(modes.length > 0)
    t.is(
      modes.some(([, isRouted]) => isRouted),
      release !== '544a776',
    )
    await store.transact((draft) => planUplinks(draft, host, []))
    t.false(needsPlan(store, host))
    t.deepEqual(containerModes(store), modes)

    // An export of 0.3.0 has the same rules, including those of single containers, but not the field.
    const lines = exportText(store)
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line))
    for (const { kind, value } of lines) if (kind === 'uplink') delete value.egress
    const again = await imported(lines.map((line) => JSON.stringify(line)).join('\n'))
    t.deepEqual(containerModes(again), modes)
  })
