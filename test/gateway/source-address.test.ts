/** The source addresses of egress traffic on routers with several networks, and on several hosts. */
import test from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { findEgressSource, findSourceProblems } from '../../gateway/host/source-address.ts'
import { planUplinks } from '../../gateway/uplink/uplink.ts'
import type { Draft } from '../../topology/store/store.ts'
import { FakeHost } from './fake.ts'
import { host, openTopology, putNetwork } from './topology.ts'

const from = (address: string) => ({ options: { 'com.docker.network.host_ipv4': address } })

/** Returns the sources of the router r1, and the one for its link address. */
async function sourcesOf(build: (draft: Draft) => void) {
  const store = await openTopology(build)
  await store.transact((draft) => planUplinks(draft, host, []))
  const uplink = desiredState(store, host).uplinks.find(({ router }) => router === 'r1')
  const sources = uplink?.sources
  return { sources, ofLink: findEgressSource(sources, `${uplink?.routerAddress}/32`) }
}

test('a subnet in NAT mode gets its source address through the link address', async (t) => {
  const { sources, ofLink } = await sourcesOf((draft) => {
    putNetwork(draft, 'mail', 'r1', '10.1.0.0/24', from('192.0.2.7'))
    putNetwork(draft, 'web', 'r1', '10.2.0.0/24', from('192.0.2.8'))
    putNetwork(draft, 'plain', 'r1', '10.3.0.0/24', from('0.0.0.0'))
    putNetwork(draft, 'twin', 'r2', '10.1.0.0/24')
  })
  t.is(ofLink, '192.0.2.7')
  t.is(findEgressSource(sources, '10.2.0.0/24'), '192.0.2.8')
  t.is(findEgressSource(sources, '10.3.0.0/24'), undefined)
  t.deepEqual(sources?.ambiguous, [])
})

test('subnets in NAT mode that need different source addresses are reported', async (t) => {
  const { sources, ofLink } = await sourcesOf((draft) => {
    putNetwork(draft, 'mail', 'r1', '10.1.0.0/24', from('192.0.2.7'))
    putNetwork(draft, 'plain', 'r1', '10.1.1.0/24')
    putNetwork(draft, 'twin', 'r2', '10.1.0.0/16')
  })
  t.is(ofLink, undefined)
  t.like(findSourceProblems(sources ? [sources] : [], new FakeHost().links).at(-1), {
    code: 'source-address-unused',
    subnet: '10.1.0.0/24',
    address: '192.0.2.7',
  })
})

test('the source address of another host does not apply', async (t) => {
  const { sources } = await sourcesOf((draft) => {
    draft.put('host', { id: 'other', name: 'other' })
    putNetwork(draft, 'here', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'there', 'r1', '10.2.0.0/24', { ...from('192.0.2.7'), host: 'other' })
  })
  t.is(sources, undefined)
})
