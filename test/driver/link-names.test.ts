/** Two endpoints whose ids give the same interface name. */
import test from 'ava'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { contextOf, dockerId, endpointBody, hostId, networkBody } from './agent.ts'

test('an endpoint never takes or removes the link of another', async (t) => {
  const context = await contextOf(t)
  const network = dockerId(1)
  const [first = '', second = ''] = ['1', '2'].map((last) => last.padStart(64, 'a'))
  const call = async (name: string, body: object) =>
    networkCalls[`NetworkDriver.${name}`]?.(context, body)
  const ref = (id: string) => ({ NetworkID: network, EndpointID: id, SandboxKey: `/run/${id}` })
  const linkOf = (id: string) =>
    context.links.find(context.store.get('endpoint', id)?.interface ?? '')
  await context.store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  await call('CreateNetwork', networkBody({ id: network, subnet: '10.9.0.0/24' }))
  await call('CreateEndpoint', endpointBody(network, first, '10.9.0.2/24'))
  await call('Join', ref(first))
  const before = linkOf(first) ?? t.fail()

  await call('CreateEndpoint', endpointBody(network, second, '10.9.0.3/24'))
  const joined = await call('Join', ref(second))
  const own = linkOf(second) ?? t.fail()
  t.not(own.name, before.name)
  t.like(joined, {
    InterfaceName: {
      SrcName: context.links.list().find(({ index }) => index === own.peerIndex)?.name,
    },
  })

  await call('Leave', ref(second))
  await call('DeleteEndpoint', ref(second))
  await context.locks.take(second, async () => {})
  t.is(context.links.find(own.name), undefined)
  t.deepEqual(linkOf(first), before)
})
