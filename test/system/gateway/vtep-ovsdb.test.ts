/** Tests of controllers against a real ovsdb-server on the loopback interface. vtep-ctl reads its tables. */

import { mkdtempSync, rmSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { announceAgent } from '../../../topology/host-format.ts'
import type { Vtep } from '../../../topology/model.ts'
import type { Store } from '../../../topology/store/store.ts'
import { VtepControllers } from '../../../vtep/controllers.ts'
import { wantedSwitches } from '../../../vtep/desired.ts'
import type { VtepKeys } from '../../../vtep/transport.ts'
import { freePort } from '../../driver/free-port.ts'
import { seed, soakMs } from '../../effort.ts'
import { addStations, bind, change, macOf, tunnelIp, vtepWorld } from '../../gateway/vtep-world.ts'
import { Secrets } from '../../lab/etcd/etcd-secure.ts'
import { type OvsdbOptions, OvsdbServer } from '../../lab/gateway/ovsdb-server.ts'
import { randomOf } from '../../lab/random.ts'
import { scopeOf } from '../../runtime/scope.ts'
import { withStalls } from '../../topology/stall.ts'
import { eventually } from '../../wait.ts'

const timeoutMs = 60_000

async function open(
  t: ExecutionContext,
  vtep: Partial<Vtep> = {},
  options: Partial<OvsdbOptions> = {},
) {
  const port = await freePort()
  const protocol = vtep.tls ? 'ssl' : 'tcp'
  const remote =
    vtep.connect === 'from' ? `${protocol}:127.0.0.1:${port}` : `p${protocol}:${port}:127.0.0.1`
  const server = new OvsdbServer({ remote, tunnelIp, ...options })
  t.teardown(() => server.close())
  await server.start()
  const store = await vtepWorld({ managementPort: port, ...vtep })
  const control = (host = 'h1', keys?: VtepKeys) => {
    const scope = scopeOf(t)
    const controllers = new VtepControllers(scope, store, host, keys)
    return { scope, status: () => controllers.status(), close: () => scope.close() }
  }
  const agrees = async () => {
    const wanted = () => wantedRows(store, options.isOld !== true)
    await eventually(
      t,
      () => rowsOf(server).catch(String),
      (rows) => rows === wanted(),
      timeoutMs,
    )
  }
  return { server, store, port, control, agrees }
}

async function rowsOf(server: OvsdbServer): Promise<string> {
  const text = await server.sh(`for name in $(vtep-ctl list-ls | grep -x 'mn-red\\|mn-blue'); do
vtep-ctl list-remote-macs $name | sed -n "s|  \\(.*\\) -> .*/|$name \\1 |p"; done
for port in swp1 swp2; do vtep-ctl list-bindings br0 $port | sed -n "/mn-red\\|mn-blue/s/^/$port /p"; done`)
  return text.split('\n').sort().join('\n')
}

function wantedRows(store: Store, hasReplicationMode: boolean): string {
  const all = store
    .list('vtep')
    .flatMap((vtep) => wantedSwitches(store, vtep, { tunnelIp, hasReplicationMode }))
  const lines = all.flatMap(({ name, macs, floodTo, bindings }) => [
    ...[...macs].map(([mac, address]) => `${name} ${mac} ${address}`),
    ...floodTo.map((address) => `${name} unknown-dst ${address}`),
    ...bindings.map(
      ({ physicalPort, vlan }) => `${physicalPort} ${String(vlan).padStart(4, '0')} ${name}`,
    ),
  ])
  return lines.sort().join('\n')
}

async function reports(
  t: ExecutionContext,
  { scope }: { readonly scope: Scope },
  pattern: RegExp,
): Promise<void> {
  await eventually(
    t,
    async () => (await scope.health.problems()).map(formatProblem).join('\n'),
    pattern,
    timeoutMs,
  )
}

test.serial(
  `the tables converge after any change, and unmanaged rows are preserved (seed ${seed})`,
  async (t) => {
    const { server, store, control, agrees } = await open(t)
    await server.sh(
      `vtep-ctl add-ls mn-theirs -- bind-ls br0 swp2 99 mn-theirs -- add-ucast-remote mn-theirs ${macOf(1)} 192.0.2.1`,
    )
    const unmanagedRows = () =>
      server.sh('vtep-ctl list-remote-macs mn-theirs; vtep-ctl list-bindings br0 swp2 | grep 0099')
    const before = await unmanagedRows()
    control()
    const random = randomOf(seed)
    const bridge = () => random.pick(['red', 'blue']) ?? ''
    const remove = async (kind: 'binding' | 'vtepBinding') => {
      const id = random.pick(store.list(kind))?.id
      if (id !== undefined) await change(store, kind === 'binding' ? 'port' : kind, id)
    }
    const meddle = (words: string) => server.sh(`vtep-ctl ${words} || true`)
    const changes: readonly (() => Promise<unknown>)[] = [
      () => addStations(store, `h${1 + random.below(3)}`, 1 + random.below(6), 2, bridge()),
      () => bind(store, `swp${1 + random.below(2)}`, random.below(2), bridge()),
      () => remove('binding'),
      () => remove('vtepBinding'),
      () => meddle(`clear-remote-macs mn-${bridge()}`),
      () => meddle(`add-ucast-local mn-${bridge()} ${macOf(100 + random.below(3))} ${tunnelIp}`),
    ]
    const endMs = performance.now() + soakMs / 5
    while (performance.now() < endMs) {
      for (let left = 3; left > 0; left--) await random.pick(changes)?.()
      await agrees()
    }
    await change(store, 'vtep', 'sw')
    await agrees()
    t.is(await unmanagedRows(), before)
    await eventually(t, () => [...store.list('learnedMac'), ...store.list('vtepState')], [])
  },
)

test.serial(
  'a switch that restarts with an empty database gets its 10 000 addresses again',
  async (t) => {
    const { server, store, control, agrees } = await open(t)
    await addStations(store, 'h2', 1, 10_000)
    const controllers = control()
    await eventually(t, () => controllers.status()[0]?.remoteMacs, 10_000, timeoutMs)
    await reports(t, controllers, /^$/)
    await server.stop()
    await reports(t, controllers, /^switch sw: no connection .*ECONNREFUSED.*check its address/)
    t.is(store.list('vtepPort')[0]?.tunnel?.address, tunnelIp, 'hosts continue to forward')
    await server.start()
    await reports(t, controllers, /^$/)
    await agrees()
    await eventually(t, () => controllers.status()[0]?.remoteMacs, 10_000)
  },
)

test.serial(
  'only one of two controllers writes, and the other takes over without changes',
  async (t) => {
    const { server, store, control, agrees } = await open(t)
    await addStations(store, 'h3', 1)
    const first = control('h1')
    await agrees()
    control('h2')
    await server.sh(`vtep-ctl add-ucast-local mn-red ${macOf(7)} ${tunnelIp}`)
    const writers = () =>
      [...store.list('vtepState'), ...store.list('learnedMac')].map(({ host }) => host).join()
    await eventually(t, writers, 'h1,h1')
    const log = await server.sh('cat vtep.db')
    await first.close()
    await eventually(t, writers, 'h2,h2')
    t.is(await server.sh('cat vtep.db'), log)
    await server.sh('vtep-ctl clear-local-macs mn-red')
    await eventually(t, writers, 'h2')
  },
)

test.serial(
  'after a stall of etcd, the proxy moves only if its host does not return',
  async (t) => {
    const { store, control, agrees } = await open(t)
    const afterStall = withStalls(store)
    const proxy = () => store.list('vtepPort')[0]?.tunnel?.proxy
    await addStations(store, 'h2', 1)
    control('h1')
    await eventually(t, proxy, 'h2')
    await addStations(store, 'h3', 2)
    await agrees()

    await afterStall((draft) => draft.delete('hostAlive', 'h2'))
    // A controller reacts to a change within half a second.
    await sleep(1_000)
    await store.transact((draft) => announceAgent(draft, 'h2', '2026-01-01T00:00:00Z'))
    await addStations(store, 'h2', 3)
    await agrees()
    t.is(proxy(), 'h2')

    await afterStall((draft) => draft.delete('hostAlive', 'h2'))
    await eventually(t, proxy, 'h3', timeoutMs)
  },
)

test.serial(
  'an old switch without locks and replication modes also has a single owner',
  async (t) => {
    const managementPort = await freePort()
    const { store, port, control, agrees } = await open(t, { managementPort }, { isOld: true })
    const monitoring = new Set<Socket>()
    const relay = createServer((client) => {
      const server = connect(port, '127.0.0.1')
      for (const socket of [client, server]) socket.on('error', () => {})
      server.pipe(client).on('close', () => server.destroy())
      client.on('data', (chunk) => {
        if (chunk.includes('"monitor"')) monitoring.add(client)
        server.write(String(chunk).replace('"lock"', '"unknown"'))
      })
    }).listen(managementPort, '127.0.0.1')
    t.teardown(() => void relay.close())
    for (const n of [1, 2]) await addStations(store, `h${n}`, n)
    for (const host of ['h1', 'h2']) control(host)
    await agrees()
    // The controller stores the tunnel only after the switch has accepted its rows.
    await eventually(t, () => store.list('vtepPort')[0]?.tunnel?.replication, 'service_node')
    t.is(monitoring.size, 1)
  },
)

function secrets(t: ExecutionContext): Secrets {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-keys-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  return new Secrets(dir, tunnelIp)
}

for (const direction of ['to', 'from'] as const)
  test.serial(
    `TLS ${direction} a switch accepts only certificates from the configured CA`,
    async (t) => {
      const { ca, cert, key } = secrets(t)
      const words = [`--ca-cert=${ca}`, `--certificate=${cert}`, `--private-key=${key}`]
      const { server, control, agrees } = await open(
        t,
        { connect: direction, tls: true },
        { words },
      )
      const keyless = control()
      await reports(t, keyless, /TLS needs the settings MIDONET_VTEP_CA/)
      await keyless.close()
      const doubting = control('h1', { ca: secrets(t).ca, cert, key })
      await reports(t, doubting, /cert|TLS: /i)
      await doubting.close()
      t.is(await server.sh('vtep-ctl list-ls'), '')
      control('h1', { ca, cert, key })
      await agrees()
    },
  )

test.serial('a switch may connect over TCP from its management address', async (t) => {
  const { store, control, agrees } = await open(t, { connect: 'from', managementIp: '127.0.0.2' })
  await reports(t, control(), /has not connected from 127.0.0.2; set its manager to tcp:HOST:/)
  await change(store, 'vtep', 'sw', { ...store.get('vtep', 'sw'), managementIp: '127.0.0.1' })
  await agrees()
})

test.serial('each fault is reported until it is resolved', async (t) => {
  const { server, store, control, agrees } = await open(t)
  await server.sh(`vtep-ctl clear Physical_Switch br0 tunnel_ips -- add-ls theirs -- bind-ls br0 swp1 0 theirs \
-- set Logical_Switch theirs tunnel_key=10000`)
  const controllers = control()
  const after = async (words: string, pattern: RegExp) => {
    await server.sh(`vtep-ctl ${words}`)
    await reports(t, controllers, pattern)
  }
  await reports(t, controllers, /set tunnel_ips at the switch/)
  await after(
    'set Physical_Switch br0 tunnel_ips=192.0.2.2',
    /tunnel address .* is used by a host or another switch/,
  )
  await after(
    `set Physical_Switch br0 tunnel_ips=${tunnelIp}`,
    /VNI 10000 is used by logical switch theirs/,
  )
  t.is(store.list('vtepPort')[0]?.tunnel, undefined)
  await after(
    'set Logical_Switch theirs tunnel_key=5',
    /VLAN 0 of port swp1 is bound to logical switch theirs/,
  )
  await after('del-port br0 swp1', /it has no port swp1/)
  await after(
    'add-port br0 swp1 -- set Physical_Port swp1 port_fault_status=invalid_vlan_map',
    /invalid_vlan_map of port swp1/,
  )
  await after(
    'set Physical_Switch br0 switch_fault_status=unsupported_source_node_replication',
    /unsupported/,
  )
  await after(
    'clear Physical_Switch br0 switch_fault_status -- clear Physical_Port swp1 port_fault_status',
    /^$/,
  )
  await eventually(t, () => server.sh('vtep-ctl get-replication-mode mn-red'), 'service_node')
  await agrees()
  await change(store, 'bridge', 'red', { adminUp: true, mtu: 1500 })
  await reports(t, controllers, /bridge red has an MTU of 1500/)
})

test.serial('two switches in one database share their logical switches', async (t) => {
  const port = await freePort()
  const words = [`--remote=ptcp:${port}:127.0.0.2`]
  const { server, store, control } = await open(t, {}, { words })
  await server.sh(`vtep-ctl set Physical_Switch br0 management_ips=127.0.0.1 -- add-ps br1 -- add-port br1 swp1 \
-- set Physical_Switch br1 management_ips=127.0.0.2 tunnel_ips=192.0.2.10`)
  const second = { managementIp: '127.0.0.2', managementPort: port, zone: 'z' }
  await change(store, 'vtep', 'sx', second)
  for (const [vlan, bridge] of ['red', 'blue'].entries())
    await change(store, 'vtepBinding', `sx.${vlan}`, {
      vtep: 'sx',
      physicalPort: 'swp1',
      vlan,
      bridge,
    })
  const first = control('h1')
  const other = control('h2')
  const bindings = () =>
    server.sh(
      'for name in br0 br1; do echo $name $(vtep-ctl list-bindings $name swp1); done; vtep-ctl list-ls',
    )
  const both = 'br0 0000 mn-red\nbr1 0000 mn-red 0001 mn-blue\nmn-blue\nmn-red'
  await eventually(t, bindings, both, timeoutMs)
  await reports(t, first, /^$/)
  t.is(
    new Set(
      store
        .list('vtepPort')
        .flatMap((vtepPort) => (vtepPort.bridge === 'red' ? [vtepPort.tunnel?.proxy] : [])),
    ).size,
    1,
  )

  await server.sh(
    `vtep-ctl add-ucast-local mn-red ${macOf(1)} ${tunnelIp} -- add-ucast-local mn-red ${macOf(2)} 192.0.2.10`,
  )
  const learned = () =>
    store.list('learnedMac').map(({ mac, port: id }) => `${mac} ${store.get('vtepPort', id)?.vtep}`)
  await eventually(t, learned, [`${macOf(1)} sw`, `${macOf(2)} sx`])

  const owner = () => store.list('vtepState').map(({ host }) => host)
  const [leaving, next] = owner()[0] === 'h1' ? [first, 'h2'] : [other, 'h1']
  await leaving.close()
  await eventually(t, owner, [next, next], timeoutMs)
  t.is(await bindings(), both)
  await change(store, 'vtep', 'sx')
  await eventually(t, bindings, 'br0 0000 mn-red\nbr1\nmn-red', timeoutMs)
})
