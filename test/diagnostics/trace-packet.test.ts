/** The short notation for trace packets, and the resolution of port names. */
import test from 'ava'
import { replaceIds } from '../../names/names.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { expandTracePacket, findTracePort } from '../../trace/packet.ts'

const station = { mac: '02:00:00:00:00:0a', addresses: ['10.1.0.2'] }

async function topology() {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('host', { id: 'host', name: 'host' })
    draft.put('bridge', { id: 'red', adminUp: true })
    draft.put('router', { id: 'router', adminUp: true })
    draft.put('port', {
      id: 'alice',
      kind: 'bridge',
      bridge: 'red',
      adminUp: true,
      stations: [station],
    })
    draft.put('port', {
      id: 'bob',
      kind: 'bridge',
      bridge: 'red',
      adminUp: true,
      stations: [{ mac: '02:00:00:00:00:0b', addresses: ['10.1.0.3'] }],
    })
    draft.put('port', {
      id: 'red:bridge',
      kind: 'bridge',
      bridge: 'red',
      adminUp: true,
      peer: 'red:router',
    })
    draft.put('port', {
      id: 'red:router',
      kind: 'router',
      router: 'router',
      adminUp: true,
      mac: '02:00:00:00:00:01',
      addresses: ['10.1.0.1/24'],
      peer: 'red:bridge',
    })
    draft.put('binding', { id: 'alice', host: 'host', interface: 'mn1' })
  })
  return store
}

test('a short packet gets the MAC addresses of the topology', async (t) => {
  const store = await topology()
  const eth = (text: string) => /eth\(([^)]*)\)/.exec(expandTracePacket(store, 'alice', text))?.[1]
  t.is(eth('icmp 10.1.0.2 -> 10.1.0.3'), 'src=02:00:00:00:00:0a,dst=02:00:00:00:00:0b')
  t.is(eth('tcp 10.1.0.2:1 -> 10.1.0.1:2'), 'src=02:00:00:00:00:0a,dst=02:00:00:00:00:01')
  t.is(eth('udp 10.1.0.2 > 192.0.2.9:53'), 'src=02:00:00:00:00:0a,dst=02:00:00:00:00:01')
})

test('an unknown on-link address is rejected with a remedy', async (t) => {
  const store = await topology()
  t.throws(() => expandTracePacket(store, 'alice', 'icmp 10.1.0.2 -> 10.1.0.99'), {
    code: 'INVALID_TRACE',
    message: /no MAC address is known for 10\.1\.0\.99; specify the packet as a flow key/,
  })
  t.throws(() => expandTracePacket(store, 'alice', 'tcp 10.1.0.2:70000 -> 10.1.0.3'), {
    message: /70000 is not a valid port/,
  })
  t.throws(() => expandTracePacket(store, 'alice', 'tcp 10.1.0.300 -> 10.1.0.3'), {
    message: /10\.1\.0\.300 is not an IPv4 address/,
  })
})

test('input that is not in the short form is passed through unchanged', async (t) => {
  t.is(expandTracePacket(await topology(), 'alice', 'eth(src=…)'), 'eth(src=…)')
})

test('a port is found by id, id prefix, interface and container', async (t) => {
  const store = await topology()
  const containers = [
    { id: 'alice', container: 'web' },
    { id: 'bob', container: 'db' },
    { id: 'red:bridge', container: 'db' },
  ]
  t.is(findTracePort(store, 'bob', []), 'bob')
  t.is(findTracePort(store, 'alic', []), 'alice')
  t.is(findTracePort(store, 'mn1', []), 'alice')
  t.is(findTracePort(store, 'web', containers), 'alice')
  t.throws(() => findTracePort(store, 'db', containers), { message: /db matches several ports/ })
  t.throws(() => findTracePort(store, 'red:', []), { message: /red: matches several ports/ })
  t.throws(() => findTracePort(store, 'eve', []), { message: /eve is not a known port/ })
})

test('ids are replaced by their Docker names', (t) => {
  const network = 'a'.repeat(64)
  const endpoint = 'b'.repeat(64)
  const other = 'c'.repeat(64)
  t.is(
    replaceIds(
      `${network}:router ${endpoint} ${other}`,
      new Map([
        [network, 'red'],
        [endpoint, 'web'],
      ]),
    ),
    'red:router web cccccccccccc',
  )
})
