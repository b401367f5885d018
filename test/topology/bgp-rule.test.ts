/** Validation of BGP peers and networks. */
import test from 'ava'
import { deleteCascading } from '../../topology/cascade.ts'
import { InvalidObjectError } from '../../topology/error.ts'
import type { BgpNetwork, BgpPeer } from '../../topology/model.ts'
import { parseObject } from '../../topology/parse.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { testRefusals } from './refusal.ts'

const peer: BgpPeer = { id: 'peer', router: 'edge', asn: 3, address: '10.0.1.2' }
const network: BgpNetwork = { id: 'net', router: 'edge', prefix: '172.16.0.0/24' }

function putEdge(draft: Draft): void {
  draft.put('router', { id: 'edge', adminUp: true, asn: 100 })
  const port = { kind: 'router', router: 'edge', adminUp: true } as const
  draft.put('port', {
    ...port,
    id: 'edge-up',
    mac: '02:00:00:00:00:09',
    addresses: ['10.0.1.1/30'],
  })
}

function putPeer(draft: Draft, changed: Partial<BgpPeer>): void {
  putEdge(draft)
  draft.put('bgpPeer', { ...peer, ...changed })
}

testRefusals([
  [
    'a BGP peer needs its router',
    (d) => putPeer(d, { router: 'none' }),
    'MISSING_REFERENCE',
    /bgpPeer peer: router: router none does not exist/,
  ],
  [
    'a router cannot have the same peer twice',
    (d) => {
      putPeer(d, {})
      d.put('bgpPeer', { ...peer, id: 'again' })
    },
    'CONFLICT',
    /router edge already has peer 10\.0\.1\.2/,
  ],
  [
    'a router cannot be its own peer',
    (d) => putPeer(d, { address: '10.0.1.1' }),
    'INVALID',
    /bgpPeer peer: address: 10\.0\.1\.1 belongs to the router/,
  ],
  [
    'a multicast address cannot be a peer',
    (d) => putPeer(d, { address: '224.0.0.5' }),
    'INVALID',
    /bgpPeer peer: address: 224\.0\.0\.5 is not a valid unicast address/,
  ],
  [
    'the keepalive interval is at most a third of the hold time',
    (d) => putPeer(d, { holdTime: 9, keepAlive: 4 }),
    'INVALID',
    /bgpPeer peer: keepAlive: .* use 3/,
  ],
  [
    'an advertised network has no host bits',
    (d) => {
      putEdge(d)
      d.put('bgpNetwork', { ...network, prefix: '172.16.0.1/24' })
    },
    'INVALID',
    /bgpNetwork net: prefix: .* use 172\.16\.0\.0\/24/,
  ],
  [
    'a network is advertised once',
    (d) => {
      putEdge(d)
      d.put('bgpNetwork', network)
      d.put('bgpNetwork', { ...network, id: 'again' })
    },
    'CONFLICT',
    /router edge advertises 172\.16\.0\.0\/24 already/,
  ],
])

test('a schema error names the field', (t) => {
  const refused = (changed: object) =>
    t.throws(() => parseObject('bgpPeer', { ...peer, ...changed }), {
      instanceOf: InvalidObjectError,
    })?.field
  t.is(refused({ asn: 0 }), 'asn')
  t.is(refused({ asn: 23_456 }), 'asn')
  t.is(refused({ asn: 0xffff_ffff }), 'asn')
  t.is(refused({ address: 'fd00::1/64' }), 'address')
  t.is(refused({ holdTime: 2 }), 'holdTime')
  t.is(refused({ connectRetry: 0 }), 'connectRetry')
  // A password must not be able to add a line to the daemon's configuration.
  for (const password of ['', 'a b', 'a\nneighbor 10.0.9.9 remote-as 1', 'a\0', 'x'.repeat(81)])
    t.is(refused({ password }), 'password')
})

test('peers and networks are deleted with their router', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    putPeer(draft, {})
    draft.put('bgpNetwork', network)
  })
  await store.transact((draft) => deleteCascading(draft, 'router', 'edge'))
  t.deepEqual([store.list('bgpPeer'), store.list('bgpNetwork')], [[], []])
})
