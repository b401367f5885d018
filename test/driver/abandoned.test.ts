/** The calls of a Docker that starts after a power loss, and does not release what it had before. */
import test, { type ExecutionContext } from 'ava'
import { RecentCalls } from '../../driver/context.ts'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { contextOf, dockerId, endpointBody, hostId, networkBody, portsBody } from './agent.ts'
import { freePort } from './free-port.ts'

const [network, lost, running] = [dockerId(1), dockerId(2), dockerId(3)]
const PoolID = 'local_10.9.0.0-24'

/** 10.9.0.2 has no endpoint, the endpoint of 10.9.0.3 has lost its link, and that of 10.9.0.4 is running. */
async function afterPowerLoss(t: ExecutionContext, isStarting: boolean) {
  let context = await contextOf(t)
  t.teardown(() => context.ports.close())
  const calls = { ...networkCalls, ...ipamCalls }
  const call = async (name: string, body: object) => calls[name]?.(context, body)
  const request = (Address = '', Options: object | null = null) =>
    call('IpamDriver.RequestAddress', { PoolID, Address, Options })
  const port = await freePort()
  const publish = (id: string) =>
    call('NetworkDriver.ProgramExternalConnectivity', portsBody(network, id, [[port, 80]]))
  await context.store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  await call('IpamDriver.RequestPool', { AddressSpace: 'local', Pool: '10.9.0.0/24' })
  await request('', { RequestAddressType: 'com.docker.network.gateway' })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: network, subnet: '10.9.0.0/24' }))
  for (const last of [2, 3, 4]) await request(`10.9.0.${last}`)
  await call('NetworkDriver.CreateEndpoint', endpointBody(network, lost, '10.9.0.3/24'))
  await call('NetworkDriver.CreateEndpoint', endpointBody(network, running, '10.9.0.4/24'))
  await publish(lost)
  context.links.remove(linkNames(lost).host)
  context = {
    ...context,
    recent: new RecentCalls(() => 0),
    isDockerStarting: () => isStarting,
  }
  /** Creates an endpoint with the MAC address of the one at 10.9.0.`last`. */
  const takeMac = (last: number) => {
    const mac = `02:6d:0a:09:00:0${last}`
    const body = endpointBody(network, dockerId(10 + last), `10.9.0.${10 + last}/24`, { mac })
    return call('NetworkDriver.CreateEndpoint', body)
  }
  return { request, publish, takeMac, context }
}

test('at boot, a container gets the address of an endpoint that has no link', async (t) => {
  const { request } = await afterPowerLoss(t, true)
  t.like(await request(), { Address: '10.9.0.3/24' })
  t.like(await request(), { Address: '10.9.0.5/24' }, '10.9.0.2 may be an auxiliary address')
})

test('at boot, a container gets its fixed address if no endpoint has it', async (t) => {
  const { request } = await afterPowerLoss(t, true)
  t.like(await request('10.9.0.2'), { Address: '10.9.0.2/24' })
  for (const last of [1, 2, 4]) await t.throwsAsync(request(`10.9.0.${last}`), { code: 'CONFLICT' })
})

test('at boot, a container gets the published port of an endpoint that has no link', async (t) => {
  const { publish } = await afterPowerLoss(t, true)
  t.deepEqual(await publish(running), {})
})

test('once Docker answers, only the reconciler releases addresses, but a port is still free', async (t) => {
  const { request, publish } = await afterPowerLoss(t, false)
  for (const last of [2, 3]) await t.throwsAsync(request(`10.9.0.${last}`), { code: 'CONFLICT' })
  t.deepEqual(await publish(running), {})
})

for (const isStarting of [true, false])
  test(`a container with another address gets its fixed MAC address back${isStarting ? ' at boot' : ''}`, async (t) => {
    const { takeMac, context } = await afterPowerLoss(t, isStarting)
    t.deepEqual(await takeMac(3), { Interface: {} })
    context.recent.touch(running)
    await t.throwsAsync(takeMac(4), { message: /already in use/ })
  })
