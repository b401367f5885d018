/**
 * Tests of VLANs, mirrors and service insertion with real sockets. Network namespaces are the endpoints, and
 * a Linux bridge with STP is the external switch.
 *
 *   a, b ── red ── VLAN 7 ┐        ┌ trunk t1 ══ eth1 ┐                 ┌ VLAN 7 ══ x
 *      c ── blue ─ VLAN 8 ┴─ gate ─┴ trunk t2 ══ eth2 ┴ br0 ══ t3 ─ far ┴ VLAN 8 ══ y
 *                                              namespace sw
 *   sink ── tap: receives the mirrored packets
 *   side: in and out ══ eth0, eth1 of a filtering bridge in namespace fw
 */

import type { ExecutionContext, TestFn } from 'ava'
import { fixture } from '../../fixture.ts'
import { eventually, waitFor } from '../../wait.ts'
import { furnishWorld, WorldError, type WorldSpec } from '../stage/stage-world.ts'
import { ask, pingBlocked, serve } from '../stage/station.ts'
import { type Machine, type Named, Stage } from '../stage.ts'

export interface L2Options {
  readonly datapath: string
  readonly open: () => Promise<Machine>
}

const world: WorldSpec = {
  bridges: { red: {}, blue: {}, gate: {}, far: {}, tap: {}, side: {} },
  stations: {
    a: { bridge: 'red', address: '10.1.0.2/24', inbound: 'from-a', outbound: 'to-a' },
    b: { bridge: 'red', address: '10.1.0.3/24' },
    c: { bridge: 'blue', address: '10.8.0.2/24' },
    x: { bridge: 'far', address: '10.1.0.9/24', vlan: 7 },
    y: { bridge: 'far', address: '10.8.0.9/24', vlan: 8 },
    sink: { bridge: 'tap', address: '10.99.0.2/24' },
  },
  chains: { 'from-a': [], 'to-a': [], 'from-in': [], 'from-out': [] },
}

/** The ports that are connected to Linux bridges. */
const outerPorts = {
  t1: { bridge: 'gate' },
  t2: { bridge: 'gate' },
  t3: { bridge: 'far' },
  in: { bridge: 'side', inboundChain: 'from-in' },
  out: { bridge: 'side', inboundChain: 'from-out' },
}

/** Returns a script that creates a Linux bridge in a namespace. The peer of each port is `v` plus its name. */
function bridgeScript(name: string, ports: readonly string[], settings: string): string {
  return `set -e
ip netns exec ${name} sh -c "echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6"
ip -n ${name} link add br0 type bridge ${settings}
ip -n ${name} link set br0 up
for port in ${ports.join(' ')}; do
  ip link add v$port type veth peer name $port netns ${name}
  ip link set v$port up
  ip -n ${name} link set $port master br0 up
done
`
}

/** The shortest timers that STP allows. */
const spanning = 'stp_state 1 forward_delay 200 hello_time 100 max_age 600'
/** The filter of the inserted service. */
const forbidden = `
ip netns exec fw nft -f - <<END
table bridge f {
  chain c { type filter hook forward priority 0; vlan id 10 tcp dport 81 drop; }
}
END
`

class L2Stage extends Stage {
  #dumps = 0

  async furnish(): Promise<void> {
    await furnishWorld(this, world)
    for (const name of ['sw', 'fw']) await this.addStation(name)
    const switching = bridgeScript('sw', ['t1', 't2', 't3'], spanning)
    const service = bridgeScript('fw', ['in', 'out'], '') + forbidden
    for (const script of [switching, service]) {
      const said = await this.sh(script)
      if (said !== '') throw new WorldError(`${script}: ${said}`)
    }
    // The service connects two ports of one bridge, so a frame that is not redirected would loop.
    for (const chain of ['from-in', 'from-out'])
      await this.rule(chain, 9, { action: { kind: 'drop' } })
    const links = [...this.#link('red', 7), ...this.#link('blue', 8)]
    const outer: (readonly [string, Named])[] = []
    for (const [index, [id, fields]] of Object.entries(outerPorts).entries()) {
      await this.place(`v${id}`, index)
      outer.push(['port', { id, kind: 'bridge', adminUp: true, ...fields }])
      const host = await this.hostOf(`v${id}`).id()
      outer.push(['binding', { id, host, interface: `v${id}` }])
    }
    await this.putAll([...links, ...outer])
  }

  async putAll(objects: readonly (readonly [kind: string, value: Named])[]): Promise<void> {
    const operations = objects.map(([kind, value]) => ({ op: 'put', kind, id: value.id, value }))
    const answer = await this.ask('POST', '/v1/transaction', { operations })
    if (typeof answer === 'object' && answer !== null && 'code' in answer)
      throw new WorldError(JSON.stringify(answer))
  }

  /** A rule of one of the chains, at its first position. */
  rule(chain: string, position: number, rule: object): Promise<unknown> {
    return this.put('rule', { id: `${chain}-${position}`, chain, position, ...rule })
  }

  #link(tenant: string, vlan: number): readonly (readonly [string, Named])[] {
    const [inner, outer] = [`${tenant}-gate`, `gate-${tenant}`]
    const port = { kind: 'bridge', adminUp: true }
    return [
      ['port', { ...port, id: inner, bridge: tenant, peer: outer }],
      ['port', { ...port, id: outer, bridge: 'gate', peer: inner, vlan }],
    ]
  }

  /** Returns the STP states of the switch's trunks, such as `forwarding blocking`. */
  async states(): Promise<string> {
    const states = await this.sh(
      'for n in 1 2; do ip netns exec sw cat /sys/class/net/t$n/brport/state; done',
    )
    const names = ['disabled', 'listening', 'learning', 'forwarding', 'blocking']
    return states
      .trim()
      .split(/\s+/)
      .map((number) => names[Number(number)] ?? number)
      .join(' ')
  }

  /** Waits until the spanning tree has blocked one trunk, and traffic passes the other. */
  async converge(): Promise<void> {
    await waitFor('the spanning tree', () => this.states(), oneBlocks, 60_000)
    await waitFor('the trunk to forward', () => ping(this, 'a', '10.1.0.9', 1), received, 60_000)
  }

  /** What station `sink` receives from the start of `work` until it matches `last`, by tcpdump. */
  async copies(filter: string, work: () => Promise<unknown>, last: RegExp): Promise<string> {
    const pidFile = `${this.dir}/tcpdump-${++this.#dumps}.pid`
    const dump = `echo $$ >${pidFile}; exec tcpdump -i eth0 -n -e -l --immediate-mode ${filter} 2>&1`
    let text = ''
    this.spawn('ip', 'netns', 'exec', 'sink', 'sh', '-c', dump).stdout?.on('data', (chunk) => {
      text += chunk
    })
    try {
      await waitFor('tcpdump to listen', () => text, /listening on/)
      await work()
      return await waitFor('the mirrored packets', () => text, last)
    } finally {
      // Killing the wrapper process would not stop tcpdump.
      await this.sh(`kill $(cat ${pidFile})`)
    }
  }

  /** Sends the traffic of station a through the service until the test ends. */
  async insertService(t: ExecutionContext): Promise<void> {
    const service = { kind: 'redirect', direction: 'out', failOpen: true }
    const station = { kind: 'redirect', port: 'a' }
    for (const [chain, position, action] of [
      ['from-a', 2, { ...service, port: 'in', pushVlan: 10 }],
      ['to-a', 2, { ...service, port: 'out' }],
      ['from-out', 1, { ...station, direction: 'in', popVlan: true }],
      ['from-in', 1, { ...station, direction: 'out' }],
    ] as const) {
      t.teardown(() => this.ask('DELETE', `/v1/rule/${chain}-${position}`))
      await this.rule(chain, position, { action })
    }
  }
}

const oneBlocks = /^(forwarding blocking|blocking forwarding)$/
const received = /1 packets received/
const lost = /100% packet loss/

function ping(stage: Stage, station: string, to: string, seconds = 30): Promise<string> {
  return stage.in(station, `busybox ping -c 1 -w ${seconds} ${to}`)
}

/** Declares the tests. */
export function testL2(test: TestFn, { datapath, open }: L2Options): void {
  let stage: L2Stage
  test.before(async () => {
    stage = new L2Stage(await open(), datapath)
    await stage.furnish()
  })
  test.after.always(async () => {
    await stage?.close()
  })
  testTrunks(test, () => stage)
  testMirrors(test, () => stage)
  testInsertion(test, () => stage)
}

function testTrunks(test: TestFn, stageOf: () => L2Stage): void {
  test.serial(
    'the switch receives its own BPDUs through the other trunk and blocks one',
    async (t) => {
      const stage = stageOf()
      await stage.converge()
      const frames = async () =>
        Number(await stage.hostOf('vt1').sh('cat /sys/class/net/vt1/statistics/rx_packets'))
      const before = await frames()
      // If both trunks forwarded, this broadcast would loop while arping waits for a reply.
      await stage.in('a', 'busybox arping -c 1 -w 1 -I eth0 10.1.0.77')
      t.regex(await ping(stage, 'a', '10.1.0.9'), received)
      const during = (await frames()) - before
      t.true(during < 200, `${during} frames after one broadcast`)
    },
  )

  test.serial('tenants reach their VLANs behind the switch, and not each other', async (t) => {
    const stage = stageOf()
    await stage.converge()
    t.regex(await ping(stage, 'c', '10.8.0.9'), received)
    await stage.sh('ip -n a addr add 10.8.0.3/24 dev eth0')
    t.teardown(() => stage.sh('ip -n a addr del 10.8.0.3/24 dev eth0'))
    t.regex(await pingBlocked(stage, 'a', '10.8.0.2'), lost)
    await serve(stage, 'x', 8100)
    t.is(
      await ask(stage, 'b', { over: 'tcp', to: '10.1.0.9:8100', bytes: 300_000 }),
      'from 10.1.0.3 got 300000\n',
    )
  })

  test.serial('when a trunk fails, traffic uses the other one', async (t) => {
    const stage = stageOf()
    await stage.converge()
    const before = await stage.states()
    const used = before.startsWith('forwarding') ? 1 : 2
    await stage.sh(`ip -n sw link set t${used} down`)
    // The MAC entry points to the failed trunk until it ages out after 15 s.
    await eventually(t, () => ping(stage, 'a', '10.1.0.9', 1), received, 90_000)
    await eventually(t, () => ping(stage, 'c', '10.8.0.9', 1), received, 90_000)
    await stage.sh(`ip -n sw link set t${used} up`)
    // The restored trunk takes over after a delay, and addresses are relearned from the first frame.
    await eventually(t, () => stage.states(), before, 60_000)
    await eventually(t, () => ping(stage, 'x', '10.1.0.2', 1), received, 60_000)
  })
}

function testMirrors(test: TestFn, stageOf: () => L2Stage): void {
  test.serial('mirrors copy matching packets before and after a filter', async (t) => {
    const stage = stageOf()
    const conditions = [{ protocol: { is: 17 } }]
    const mirror = { id: 'm', device: { kind: 'port', id: 'a' }, conditions, toPort: 'sink' }
    const drop = { condition: { dstPorts: { is: { first: 23, last: 23 } } } }
    for (const path of ['mirror/m', 'rule/from-a-1'])
      t.teardown(() => stage.ask('DELETE', `/v1/${path}`))
    await serve(stage, 'b', 7300)
    await stage.rule('from-a', 1, { ...drop, action: { kind: 'drop' } })
    // The last packet is mirrored at both points, so every earlier copy has arrived before it.
    const send = async () => {
      t.regex(await ping(stage, 'a', '10.1.0.3'), received)
      t.is(await stage.in('a', 'bash --norc -c "echo >/dev/udp/10.1.0.3/23"'), '')
      t.is(await ask(stage, 'a', { over: 'udp', to: '10.1.0.3:7300' }), 'from 10.1.0.2 got 5\n')
    }
    const last = /10\.1\.0\.2\.\d+ > 10\.1\.0\.3\.7300: UDP, length 5/
    const filtered = /10\.1\.0\.2\.\d+ > 10\.1\.0\.3\.23: /
    for (const point of ['preIn', 'postIn']) {
      await stage.put('mirror', { ...mirror, point })
      const seen = await stage.copies('udp or icmp', send, last)
      t.is(filtered.test(seen), point === 'preIn', seen)
      t.notRegex(seen, /ICMP/)
    }
  })

  test.serial('a mirror of a trunk keeps the tags', async (t) => {
    const stage = stageOf()
    await stage.converge()
    const device = { kind: 'bridge', id: 'gate' }
    t.teardown(() => stage.ask('DELETE', '/v1/mirror/m'))
    await stage.put('mirror', { id: 'm', device, point: 'preIn', toPort: 'sink' })
    const both = /(ICMP echo[\s\S]*){2}\n/
    const seen = await stage.copies('vlan 7 and icmp', () => ping(stage, 'a', '10.1.0.9'), both)
    t.regex(seen, /vlan 7, .* 10\.1\.0\.2 > 10\.1\.0\.9: ICMP echo request/)
    t.regex(seen, /vlan 7, .* 10\.1\.0\.9 > 10\.1\.0\.2: ICMP echo reply/)
  })
}

function testInsertion(test: TestFn, stageOf: () => L2Stage): void {
  const servers = fixture(() => Promise.all([80, 81].map((port) => serve(stageOf(), 'b', port))))

  test.serial('an inserted service sees and filters both directions', async (t) => {
    const stage = stageOf()
    await servers()
    await stage.insertService(t)
    t.regex(await ping(stage, 'a', '10.1.0.3'), received)
    t.is(
      await ask(stage, 'a', { over: 'tcp', to: '10.1.0.3:80', bytes: 300_000 }),
      'from 10.1.0.2 got 300000\n',
    )
    t.is(await ask(stage, 'a', { over: 'tcp', to: '10.1.0.3:81', isBlocked: true }), 'silence\n')
    t.teardown(() => stage.sh('ip -n fw link set br0 up'))
    await stage.sh('ip -n fw link set br0 down')
    t.regex(await pingBlocked(stage, 'a', '10.1.0.3'), lost)
  })

  test.serial(
    'without its service, a fail-open rule passes and a fail-closed rule drops',
    async (t) => {
      const stage = stageOf()
      await servers()
      await stage.insertService(t)
      for (const port of ['in', 'out']) {
        const host = stage.hostOf(`v${port}`)
        t.is(await host.sh(`ip link del v${port}`), '')
        t.teardown(() =>
          host.sh(`ip link add v${port} up type veth peer name ${port} netns fw
ip -n fw link set ${port} master br0 up`),
        )
      }
      await eventually(t, () => ping(stage, 'a', '10.1.0.3', 1), received)
      t.is(await ask(stage, 'a', { over: 'tcp', to: '10.1.0.3:81' }), 'from 10.1.0.2 got 5\n')
      const closed = { kind: 'redirect', port: 'in', direction: 'out' }
      await stage.rule('from-a', 2, { action: closed })
      t.regex(await pingBlocked(stage, 'a', '10.1.0.3'), lost)
      await stage.ask('DELETE', '/v1/rule/from-a-2')
      t.regex(await ping(stage, 'a', '10.1.0.3'), received)
    },
  )
}
