/** Runs in a guest (test/vm): a server behind a switch, on the kernel module, with real sockets. */
import test from 'ava'
import type { OvsdbServer } from '../lab/gateway/ovsdb-server.ts'
import { fastSwitch, joinFastSwitch } from '../lab/gateway/vtep-switch.ts'
import { guest, Stage } from '../lab/stage.ts'
import { eventually } from '../wait.ts'

const stage = new Stage(guest, 'ovs')
let database: OvsdbServer | undefined

test.before(async (t) => {
  t.timeout(500_000)
  await stage.startAgent()
  await stage.put('router', { id: 'r', adminUp: true })
  for (const [at, name] of ['red', 'blue'].entries()) {
    const net = `10.${at + 1}.0`
    await stage.addStation(name)
    await stage.sh(`ip link add v-${name} up type veth peer name eth0 mtu 1450 netns ${name}`)
    await stage.in(
      name,
      `ip addr add ${net}.2/24 dev eth0; ip link set eth0 up; ip route add default via ${net}.1`,
    )
    const port = { kind: 'bridge', bridge: name, adminUp: true }
    const gateway = { kind: 'router', router: 'r', adminUp: true, mac: `02:00:00:00:e0:0${at}` }
    const operations = [
      ['bridge', { id: name, adminUp: true, mtu: 1450 }],
      ['port', { ...port, id: name }],
      ['port', { ...port, id: `${name}-r`, peer: `r-${name}` }],
      ['port', { ...gateway, id: `r-${name}`, peer: `${name}-r`, addresses: [`${net}.1/24`] }],
      ['binding', { id: name, host: await stage.id(), interface: `v-${name}` }],
    ].map(([kind, value]) => ({ op: 'put', kind, value }))
    await stage.ask('POST', '/v1/transaction', { operations })
  }
  database = await joinFastSwitch(stage, process.pid)
})

test.after.always(async () => {
  await database?.close()
  await stage.close()
})

const ping = (from: string, to: string) => stage.in(from, `busybox ping -c 1 -W 3 -s 1422 ${to}`)
const answered = / 0% packet loss/

test.serial(
  'a server reaches its gateway, and endpoints on its bridge and behind the router',
  async (t) => {
    for (const to of ['10.1.0.1', '10.1.0.2', '10.2.0.2'])
      await eventually(t, () => ping('hs-sw', to), answered)
  },
)

test.serial('they reach the server, also while no agent runs', async (t) => {
  for (const from of ['red', 'blue'])
    await eventually(t, () => ping(from, fastSwitch.server), answered)
  t.teardown(() => stage.startAgent())
  await stage.stopAgent('KILL')
  t.regex(await ping('red', fastSwitch.server), answered)
})
