/** The throughput to a server behind a VTEP, and the time to write many MAC addresses to the VTEP. */

import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { Scope } from '../../runtime/scope.ts'
import { VtepControllers } from '../../vtep/controllers.ts'
import { operationsMax } from '../../vtep/diff.ts'
import { type Operation, Ovsdb } from '../../vtep/ovsdb.ts'
import { database } from '../../vtep/tables.ts'
import { freePort } from '../driver/free-port.ts'
import { addStations, macOf, tunnelIp, vtepWorld } from '../gateway/vtep-world.ts'
import { OvsdbServer } from '../lab/gateway/ovsdb-server.ts'
import { fastSwitch, joinFastSwitch } from '../lab/gateway/vtep-switch.ts'
import { Hosts, HostsError, hostName } from '../lab/hosts.ts'
import { median } from './docker.ts'
import { row, tcpStream } from './hosts.ts'
import type { Row } from './row.ts'

const [macCount, rounds] = [10_000, 7]

export async function benchVtep(): Promise<Row[]> {
  return [await stream(), await manyMacs()]
}

/** Compares endpoint a (MidoNet) with endpoint p (the kernel's bridge and VXLAN), both with the same remote end. */
async function stream(): Promise<Row> {
  const hosts = await Hosts.open({ count: 1 })
  let far: OvsdbServer | undefined
  try {
    hosts.addStation('a', 0, ['addr add 10.1.0.2/24 dev eth0'])
    hosts.addStation('p', 0, ['addr add 10.9.0.2/24 dev eth0'])
    await hosts.put(
      ['bridge', { id: 'red', adminUp: true, mtu: 1450 }],
      ['port', { id: 'a', kind: 'bridge', bridge: 'red', adminUp: true }],
    )
    await hosts.bind('a', 0)
    far = await joinFastSwitch(hosts.stage(0), hostName(0))
    far.daemon('iperf3', '-s')
    const device = 'ip link add vx-k up mtu 1450 type vxlan id 77 dstport 4790 remote'
    await far.sh(`${device} ${fastSwitch.host}; ip addr add 10.9.0.9/24 dev vx-k`)
    await hosts.stage(0).sh(`${device} ${fastSwitch.tunnelIp}; ip link add br-k up type bridge
ip link set vx-k master br-k; ip link set v-p master br-k`)
    return await row('vtep-tcp-stream', 'Gbit/s', 0.95, (pair) =>
      tcpStream({ ...pair, address: pair.client === 'a' ? fastSwitch.server : '10.9.0.9' }),
    )
  } finally {
    await far?.close()
    await hosts.close()
  }
}

async function manyMacs(): Promise<Row> {
  const [ours, peer]: [number[], number[]] = [[], []]
  for (let round = 0; round < rounds; round++)
    for (const [times, measure] of [
      [ours, byController],
      [peer, byBareClient],
    ] as const) {
      const port = await freePort()
      const server = await new OvsdbServer({ remote: `ptcp:${port}:127.0.0.1`, tunnelIp }).start()
      times.push(await measure(port, server).finally(() => server.close()))
    }
  return {
    name: 'vtep-10k-macs',
    unit: 'ms',
    ours: median(ours),
    peer: median(peer),
    goal: 1.5,
    better: 'lower',
  }
}

/** Measures from the controller's start until it reports that the switch has all addresses. */
async function byController(managementPort: number): Promise<number> {
  const store = await vtepWorld({ managementPort })
  await addStations(store, 'h1', 1, macCount)
  const startMs = performance.now()
  const scope = new Scope()
  const controllers = new VtepControllers(scope, store, 'h1')
  try {
    for (; performance.now() - startMs < 60_000; await sleep(2))
      if (store.get('vtepState', 'sw')?.remoteMacs === macCount) return performance.now() - startMs
    throw new HostsError(`the switch was not updated: ${controllers.status()[0]?.problems}`)
  } finally {
    await scope.close()
  }
}

/** Writes the same rows with prepared transactions, from a client without a monitor. */
async function byBareClient(port: number, server: OvsdbServer): Promise<number> {
  await server.sh('vtep-ctl add-ls red -- add-mcast-remote red unknown-dst 192.0.2.1')
  const only = async (table: string) => [
    'uuid',
    await server.sh(`vtep-ctl --bare --columns=_uuid list ${table}`),
  ]
  const shared = {
    logical_switch: await only('Logical_Switch'),
    locator: await only('Physical_Locator'),
  }
  const operations = Array.from(
    { length: macCount },
    (_, n): Operation => ({
      op: 'insert',
      table: 'Ucast_Macs_Remote',
      row: { MAC: macOf(n), ...shared },
    }),
  )
  const startMs = performance.now()
  const client = new Ovsdb(connect({ port, host: '127.0.0.1', noDelay: true }), () => {})
  for (let at = 0; at < macCount; at += operationsMax)
    await client.transact(database, operations.slice(at, at + operationsMax))
  client.close()
  return performance.now() - startMs
}
