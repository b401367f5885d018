/** Other hosts stop using a port whose interface has disappeared. */
import test from 'ava'
import { mac, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

test('other hosts use another route when a gateway has lost its interface', (t) => {
  const { cluster, client, vms } = vmWorld()
  const route = { router: 'r', src: '0.0.0.0/0', dst: '0.0.0.0/0', action: 'port' } as const
  for (const [at, host] of (['h1', 'h2'] as const).entries()) {
    const [id, gateway] = [`up-${host}`, `192.0.2.${at * 4 + 2}`]
    const neighbors = [{ address: gateway, mac: mac(at + 1) }]
    const own = { mac: `02:00:00:00:f0:0${at}`, addresses: [`192.0.2.${at * 4 + 1}/30`], neighbors }
    cluster.put(put('port', { id, kind: 'router', router: 'r', adminUp: true, ...own }))
    cluster.bind(id, host)
    cluster.put(put('route', { ...route, id, port: id, gateway, weight: at + 1 }))
  }
  const sent = () => {
    vms.send(client, '198.51.100.1', 0)
    cluster.run(20)
    return cluster.delivered.splice(0).map((delivery) => delivery.interface)
  }
  t.deepEqual(sent(), ['up-h1'])
  cluster.host('h1').datapath.loseInterface('up-h1')
  cluster.run(5_000, 50)
  cluster.delivered.length = 0
  t.deepEqual(sent(), ['up-h2'])
})
