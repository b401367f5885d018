/** Undeclared VMs: traffic follows an address that moves to another VM, on any host. */
import test from 'ava'
import { gateway, mac, plug, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

for (const [before, after] of [
  ['h3', 'h3'],
  ['h1', 'h1'],
  ['h1', 'h2'],
  ['h1', 'h3'],
  ['h3', 'h1'],
] as const)
  for (const address of ['10.1.0.5', 'fd00:1::5'])
    test(`a VM that takes over ${address} is reachable immediately: from ${before} to ${after}`, (t) => {
      const { cluster, vms, client } = vmWorld()
      plug(cluster, 'old', 'red', before)
      vms.add({ port: 'old', mac: mac(1), addresses: [address], gateway })
      t.deepEqual(vms.send(client, address), ['old'])
      cluster.remove('binding', 'old')
      cluster.remove('port', 'old')
      vms.remove('old')
      plug(cluster, 'new', 'red', after)
      vms.add({ port: 'new', mac: mac(2), addresses: [address], gateway })
      vms.run(20)
      t.deepEqual(vms.send(client, address), ['new'])
    })

for (const hosts of [
  ['h1', 'h1'],
  ['h1', 'h2'],
  ['h3', 'h1'],
  ['h1', 'h3'],
] as const)
  for (const address of ['10.1.0.50', 'fd00:1::50'])
    test(`${address} is followed when it moves from ${hosts[0]} to ${hosts[1]}, and back`, (t) => {
      const { cluster, vms, client } = vmWorld()
      const pair = hosts.map((host, at) => {
        const port = `m${at}`
        plug(cluster, port, 'red', host)
        return vms.add({ port, mac: mac(at + 1), addresses: [], gateway })
      })
      for (const at of [0, 1, 0, 1]) {
        const [holder, other] = [pair[at], pair[1 - at]]
        if (holder === undefined || other === undefined) return t.fail()
        other.addresses.length = 0
        holder.addresses.push(address)
        vms.announce(holder, address)
        t.deepEqual(vms.send(client, address), [holder.port])
        vms.run(2_000)
        t.deepEqual(vms.send(client, address), [holder.port])
      }
    })

test('a long-idle neighbour is also removed with its port', (t) => {
  const { cluster, vms, client } = vmWorld()
  plug(cluster, 'old', 'red', 'h1')
  vms.add({ port: 'old', mac: mac(1), addresses: ['10.1.0.5'], gateway })
  t.deepEqual(vms.send(client, '10.1.0.5'), ['old'])
  vms.run(30_000)
  cluster.remove('binding', 'old')
  cluster.remove('port', 'old')
  vms.remove('old')
  plug(cluster, 'new', 'red', 'h2')
  vms.add({ port: 'new', mac: mac(2), addresses: ['10.1.0.5'], gateway })
  vms.run(1_500)
  t.deepEqual(vms.send(client, '10.1.0.5'), ['new'])
})

test("a VM that boots with another VM's address updates the router by resolving its gateway", (t) => {
  const { cluster, vms, client } = vmWorld()
  for (const [at, host] of ['h1', 'h2'].entries()) plug(cluster, `m${at}`, 'red', host)
  const old = vms.add({ port: 'm0', mac: mac(1), addresses: ['10.1.0.5'], gateway })
  t.deepEqual(vms.send(client, '10.1.0.5'), ['m0'])
  old.addresses.length = 0
  const next = vms.add({ port: 'm1', mac: mac(2), addresses: ['10.1.0.5'], gateway })
  vms.resolve(next, '10.1.0.1')
  t.deepEqual(vms.send(client, '10.1.0.5'), ['m1'])
})

for (const awayMs of [0, 20, 300, 1_500])
  for (const address of ['10.1.0.5', 'fd00:1::5'])
    test(`${address} is reachable after its port was absent for ${awayMs} ms`, (t) => {
      const { cluster, vms, client } = vmWorld()
      plug(cluster, 'm', 'red', 'h1')
      const vm = { port: 'm', mac: mac(1), addresses: [address], gateway }
      vms.add(vm)
      plug(cluster, 'near', 'blue', 'h1')
      const localClient = {
        ...client,
        port: 'near',
        mac: mac(8),
        addresses: ['10.2.0.8', 'fd00:2::8'],
      }
      vms.add(localClient)
      t.deepEqual(vms.send(client, address), ['m'])
      cluster.remove('binding', 'm')
      vms.run(awayMs)
      cluster.bind('m', 'h1')
      // A client on the same host resolves the VM immediately, so that host learns nothing new later.
      t.deepEqual(vms.send(localClient, address), ['m'])
      t.deepEqual(vms.send(client, address), ['m'])
    })

for (const address of ['10.1.0.5', 'fd00:1::5'])
  test(`${address} is reachable after its port is recreated`, (t) => {
    const { cluster, vms, client } = vmWorld()
    plug(cluster, 'm', 'red', 'h1')
    vms.add({ port: 'm', mac: mac(1), addresses: [address], gateway })
    plug(cluster, 'near', 'blue', 'h1')
    const localClient = {
      ...client,
      port: 'near',
      mac: mac(8),
      addresses: ['10.2.0.8', 'fd00:2::8'],
    }
    vms.add(localClient)
    t.deepEqual(vms.send(client, address), ['m'])
    for (const adminUp of [false, true])
      cluster.put(put('port', { id: 'm', kind: 'bridge', bridge: 'red', adminUp }))
    t.deepEqual(vms.send(localClient, address), ['m'])
    t.deepEqual(vms.send(client, address), ['m'])
  })
