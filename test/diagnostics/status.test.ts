/** Tests of the collection and formatting of the status. */
import test from 'ava'
import { readSettings } from '../../agent/settings.ts'
import { collectStatus } from '../../diagnostics/status/collect.ts'
import { formatStatus } from '../../diagnostics/status/status.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'

test('a paused deletion is a problem that names the confirming command', async (t) => {
  const held = new DeletionGuard()
  held.allows('docker', {
    gone: 4,
    all: 5,
    cause: { code: 'docker-objects-missing', counts: [{ type: 'networks', gone: 4, all: 5 }] },
  })
  const docker = { networks: async () => [], watch: () => () => {} }
  const settings = readSettings({ MIDONET_DOCKER_SOCKET: '/nonexistent' }, '/nonexistent')
  const status = await collectStatus({ settings, docker, held })
  t.regex(
    formatStatus(status),
    /^PROBLEM Docker no longer lists 4 of 5 networks, .* midonet repair --confirm docker$/m,
  )
  t.deepEqual(
    status.problemDetails?.map(({ code }) => code),
    ['agent-starting', 'docker-objects-missing'],
  )
  t.deepEqual(
    status.problemDetails?.map(({ message }) => message),
    [...status.problems],
  )
  held.confirm()
  t.notRegex(formatStatus(await collectStatus({ settings, docker, held })), /--confirm/)
})

test('a network on several engines is one row with all its names', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('bridge', { id: 'b', adminUp: true })
    for (const [id, name] of Object.entries({ n1: 'shop', n2: 'shop', n3: 'store' })) {
      const subnets = [{ subnet: '10.3.0.0/24' }]
      draft.put('network', {
        id,
        host: id,
        bridge: 'b',
        ownsBridge: true,
        subnets,
        subnets6: [],
        options: {},
        internal: false,
        gatewayMode: 'virtual',
        mtu: 1450,
      })
      draft.put('dockerName', { id, host: id, names: [name] })
    }
  })
  const docker = { networks: async () => [], watch: () => () => {} }
  const settings = readSettings({ MIDONET_DOCKER_SOCKET: '/nonexistent' }, '/nonexistent')
  const text = formatStatus(await collectStatus({ settings, docker, store }))
  t.deepEqual(text.match(/^.*10\.3\.0\.0.*$/gm), [
    'shop, store  10.3.0.0/24  -       1450  none    0',
  ])
})
