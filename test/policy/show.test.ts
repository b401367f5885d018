/** The listing of policies for networks that the store does not have. */

import test from 'ava'
import { listPolicies } from '../../policy/show.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { selectorOf } from '../driver/selector.ts'

test('a MidoNet network that the store lacks is not attributed to another driver', async (t) => {
  const reader = await openMemoryStore()
  const container = {
    id: 'c',
    name: 'app',
    labels: {},
    image: 'i',
    endpoints: [{ id: 'e', network: 'n', networkName: 'shop', addresses: [] }],
    networks: [
      { id: 'n', name: 'shop', endpoint: 'e', names: [], options: { 'org.midonet.egress': 'db' } },
    ],
  }
  const codesWith = (isOwn: boolean) =>
    listPolicies({
      reader,
      hostId: 'h',
      names: new Map(),
      selector: selectorOf(reader),
      lookups: { resolvedBy: () => [] },
      hostAddresses: () => [],
      containers: () => [container],
      isOwnNetwork: () => isOwn,
      exposures: new Map(),
      closuresOf: () => [],
    }).flatMap(({ warnings = [] }) => warnings.map(({ code }) => code))
  t.deepEqual(codesWith(false), ['options-ignored'])
  t.deepEqual(codesWith(true), [])
})
