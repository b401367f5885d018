/** The ports that VIPs take after a boot, and between each other. */
import { once } from 'node:events'
import { createServer } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import { limits, VipPorts } from '../../driver/vip-ports.ts'
import { planUplinks } from '../../gateway/uplink/uplink.ts'
import { Scope } from '../../runtime/scope.ts'
import { host, openTopology, putNetwork } from '../gateway/topology.ts'
import { directoryOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

async function listen(port = 0) {
  const server = createServer().listen(port, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  return { port: typeof address === 'object' ? Number(address?.port) : 0, server }
}

async function openHost(t: ExecutionContext) {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { host })
    draft.put('loadBalancer', { id: 'lb', router: 'r1', adminUp: true })
    draft.put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true })
  })
  await store.transact((draft) => planUplinks(draft, host, []))
  const { port, server } = await listen()
  server.close()
  const stateDir = directoryOf(t)
  const publish = (id: string, address: string) =>
    store.transact((draft) =>
      draft.put('vip', {
        ...{ id, address, loadBalancer: 'lb', pool: 'pool', protocol: 'tcp', port: 80 },
        ...{ persistence: 'none', adminUp: true, published: [{ hostPort: port, port: 80 }] },
      }),
    )
  const start = (uptimeMs: number) => {
    const clock = new VirtualClock()
    const scope = new Scope({ clock })
    t.teardown(() => scope.close())
    const ports = new VipPorts(scope, { store, hostId: host, stateDir, uptimeMs })
    const isActive = async (id: string, afterMs = 0) => {
      await clock.until(() => false, 0)
      let isDue = false
      clock.after(afterMs, () => (isDue = true))
      await clock.until(() => isDue, afterMs)
      await ports.update()
      return !ports.isInactive(id, 'tcp', port)
    }
    return { ports, isActive, stop: () => scope.close() }
  }
  return { port, publish, start }
}

test('after a boot, a VIP leaves a new port to the services of the host, and takes one that it has held', async (t) => {
  const { publish, start } = await openHost(t)
  await publish('web', '203.0.113.7')
  const first = start(10_000)
  t.false(await first.isActive('web', limits.freeMs))
  t.true(await first.isActive('web', limits.bootMs))
  await first.stop()
  t.true(await start(10_000).isActive('web'))
})

test('a VIP that has waited for a port does not take it from an owner that starts after the agent', async (t) => {
  const { port, publish, start } = await openHost(t)
  const { server } = await listen(port)
  await publish('web', '203.0.113.7')
  const first = start(limits.bootMs)
  t.false(await first.isActive('web'))
  t.regex(String(await first.ports.ownerOf('tcp', port)), new RegExp(`\\(pid ${process.pid}\\)`))
  await first.stop()
  server.close()
  const second = start(10_000)
  t.false(await second.isActive('web', 2 * limits.freeMs))
  t.is(await second.ports.ownerOf('tcp', port), undefined)
  t.true(await second.isActive('web'), 'a request on this host ends the wait')
})

test('of two VIPs with one host port, the first keeps it across a restart', async (t) => {
  const { publish, start } = await openHost(t)
  await publish('web', '203.0.113.7')
  const first = start(limits.bootMs)
  t.true(await first.isActive('web'))
  await publish('api', '203.0.113.8')
  t.false(await first.isActive('api'))
  await first.stop()
  const second = start(limits.bootMs)
  t.true(await second.isActive('web'))
  t.false(await second.isActive('api', 2 * limits.freeMs))
})
