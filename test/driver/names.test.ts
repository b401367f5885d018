/** Messages use the names that users know. */

import test from 'ava'
import { replaceIds } from '../../names/names.ts'
import { send } from '../socket-request.ts'
import { dockerId, endpointBody, joinBody, networkBody, startAgent } from './agent.ts'
import { dockerContainer } from './fake-docker.ts'

const [red, blue, web] = [dockerId(1), dockerId(2), dockerId(11)]

test('errors from the driver and the API use network and container names', async (t) => {
  const agent = await startAgent(t)
  const options = { 'org.midonet.router': 'shop' }
  const network = (id: string) =>
    agent.call('NetworkDriver.CreateNetwork', networkBody({ id, subnet: '10.1.0.0/24', options }))
  await network(red)
  await agent.call('NetworkDriver.CreateEndpoint', endpointBody(red, web, '10.1.0.2/24'))
  await agent.call('NetworkDriver.Join', joinBody(red, web))
  agent.docker.containers = [dockerContainer(dockerId(3), 'web1', { endpoint: web, network: red })]
  await agent.driver.docker.listContainers()
  t.regex(String((await network(blue)).body?.Err), /overlaps 10\.1\.0\.0\/24 of network red on/)
  const remove = (kind: string, id: string) =>
    send(agent.apiSocketPath, 'DELETE', `/v1/${kind}/${encodeURIComponent(id)}?cascade=true`)
  t.is(
    (await remove('port', web)).body?.message,
    'port web1 is in use by endpoint web1; stop its container, or disconnect it from the network',
  )
  t.regex(String((await remove('port', `${red}:bridge`)).body?.message), /in use by network red,/)
  t.truthy(agent.store.get('binding', web))
})

test('an object without a name is shown by its abbreviated id', (t) => {
  const names = new Map([[red, 'red']])
  t.is(replaceIds(`${red} ${red.slice(0, 12)} ${blue}`, names), `red red ${blue.slice(0, 12)}`)
})
