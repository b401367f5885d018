/** Health checks of members with undeclared addresses, on several hosts. */
import test from 'ava'
import { gateway, mac, plug, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

for (const delaySeconds of [2, 20])
  test(`member health follows the probe replies on any host: every ${delaySeconds} s`, (t) => {
    const { cluster, vms } = vmWorld()
    const members = [1, 2, 3].map((n) => {
      plug(cluster, `m${n}`, 'red', `h${n}`)
      const own = { port: `m${n}`, mac: mac(n), addresses: [`10.1.0.${n + 10}`], gateway }
      return vms.add({ ...own, isServing: true })
    })
    const times = { delaySeconds, timeoutSeconds: 1, maxRetries: 2 }
    cluster.put(
      put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
      put('healthMonitor', { id: 'hm', kind: 'tcp', adminUp: true, ...times }),
      put('balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true, healthMonitor: 'hm' }),
      ...members.map(({ port, addresses: [address = ''] }) =>
        put('poolMember', { id: port, pool: 'web', address, port: 80, weight: 1, adminUp: true }),
      ),
    )
    const states = () =>
      cluster.topology.list('poolMember').map(({ status = 'active' }) => status === 'active')
    const roundMs = delaySeconds * 1000
    const unhealthy: number[] = []
    for (let round = 0; round < 6; round++) {
      vms.run(roundMs)
      for (const [at, isHealthy] of states().entries()) if (!isHealthy) unhealthy.push(at)
    }
    t.deepEqual(unhealthy, [])
    const [, second] = members
    if (second === undefined) return t.fail()
    second.isServing = false
    vms.run(4 * roundMs)
    t.deepEqual(states(), [true, false, true])
    second.isServing = true
    vms.run(2 * roundMs)
    t.deepEqual(states(), [true, true, true])
  })

test('a member with an unknown location is checked by the first live host', (t) => {
  const { cluster, vms } = vmWorld()
  cluster.put(
    put('host', { id: 'h0', name: 'h0' }),
    put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
    put('healthMonitor', {
      id: 'hm',
      kind: 'tcp',
      adminUp: true,
      delaySeconds: 1,
      timeoutSeconds: 1,
      maxRetries: 2,
    }),
    put('balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true, healthMonitor: 'hm' }),
    put('poolMember', {
      id: 'gone',
      pool: 'web',
      address: '10.1.0.99',
      port: 80,
      weight: 1,
      adminUp: true,
    }),
  )
  vms.run(5_000)
  t.is(cluster.topology.get('poolMember', 'gone')?.status, 'inactive')
})
