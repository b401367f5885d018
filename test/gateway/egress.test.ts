/** Migration of the egress modes of released stores into `uplink.egress`. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { currentModes } from '../../gateway/uplink/egress.ts'
import { endpointsOf, isRouted } from '../../gateway/uplink/routed-subnet.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { fixtureOf, releases } from '../compat/releases.ts'

const since = '2026-01-01T00:00:00.000Z'

/** Returns whether each address of a running container is routed. */
function containerModes(store: Store): readonly (readonly [string, boolean])[] {
  return store.list('uplink').flatMap((uplink) => {
    const routed = currentModes(store, uplink) ?? { subnets: [], overrides: [] }
    return endpointsOf(store, uplink).flatMap((endpoint) =>
      addressesOfEndpoint(endpoint).map(
        (ip) => [ip, isRouted(store, routed, endpoint.id, ip)] as const,
      ),
    )
  })
}

for (const release of releases)
  test(`containers of ${release} keep their egress mode, also beside an older agent`, async (t) => {
    const store = await openMemoryStore()
    await importText(store, readFileSync(fixtureOf(release, 'export.jsonl'), 'utf8'))
    const host = store.list('uplink')[0]?.host ?? ''
    const before = { modes: containerModes(store), rules: store.list('rule') }
    t.true(before.modes.length > 0)
    const plan = async () => {
      await store.transact((draft) => planUplinks(draft, host, []))
      t.false(needsPlan(store, host))
      t.deepEqual(containerModes(store), before.modes)
      return store.list('uplink').filter(({ egress }) => egress !== undefined).length
    }
    const setOlderAgent = (format: number) =>
      store.transact((draft) => {
        draft.put('host', { id: 'old', name: 'old' })
        announceAgent(draft, 'old', since)
        draft.put('hostFormat', { id: 'old', since, format })
      })

    await setOlderAgent(6)
    t.is(await plan(), 0)
    const rules = store.list('rule')
    const exported = exportText(store)
    // 544a776 had no routed mode, so the upgrade adds rules. Since 472bb45, only the source port range differs.
    const withoutSnat = (all: typeof rules) =>
      all.map((rule) => (rule.action.kind === 'snat' ? rule.id : rule))
    if (release !== '544a776') t.deepEqual(withoutSnat(rules), withoutSnat(before.rules))

    await setOlderAgent(7)
    t.true(needsPlan(store, host))
    t.is(await plan(), store.list('uplink').length)
    t.deepEqual(store.list('rule'), rules)
    t.is(exportText(store), exported)

    await setOlderAgent(6)
    t.true(needsPlan(store, host))
    t.is(await plan(), 0)
    t.deepEqual(store.list('rule'), rules)
  })
