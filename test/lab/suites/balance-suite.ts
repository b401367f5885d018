/**
 * Load balancing tests with real sockets and two servers, one of which fails.
 *
 *   a, b (servers), d ── bridge red ── router r, VIP 203.0.113.9 ── bridge blue ── c
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import type { ExecutionContext, TestFn } from 'ava'
import { formatFlowStateVips, type Status } from '../../../diagnostics/status/status.ts'
import { eventually, waitFor } from '../../wait.ts'
import { furnishWorld, WorldError, type WorldSpec } from '../stage/stage-world.ts'
import { ask, ping, serve, stationChild } from '../stage/station.ts'
import { type Machine, Stage } from '../stage.ts'

/** Returns address `n` of network `net`, in which the router has address 1. */
const addressOf = (family: 4 | 6, net: number, n: number) =>
  family === 4 ? `10.${net}.0.${n}` : `fd00:${net}::${n}`

function worldOf(family: 4 | 6): WorldSpec {
  const cidrs = (net: number, n: number) => ({
    address: `${addressOf(4, net, n)}/24`,
    ...(family === 6 && { address6: `${addressOf(6, net, n)}/64` }),
  })
  const station = (net: number, n: number) => ({
    bridge: net === 1 ? 'red' : 'blue',
    ...cidrs(net, n),
    ...{ [family === 4 ? 'gateway' : 'gateway6']: addressOf(family, net, 1) },
  })
  return {
    bridges: { red: { router: 'r', ...cidrs(1, 1) }, blue: { router: 'r', ...cidrs(2, 1) } },
    stations: { a: station(1, 2), b: station(1, 3), d: station(1, 4), c: station(2, 2) },
  }
}

const samePortChild = new URL('../programs/same-port-child.js', import.meta.url).pathname
const members = { a: 2, b: 3 } as const

export interface BalanceOptions {
  readonly datapath: string
  /** The address family of the VIP and the members. The default is IPv4. */
  readonly family?: 4 | 6
  /** Whether the agents track the connections, as on Open vSwitch, and across hosts for learned addresses. */
  readonly usesFlowState?: boolean
  readonly open: () => Promise<Machine>
}

class BalanceStage extends Stage {
  /** The PIDs of the servers. */
  readonly #servers = new Map<string, number>()
  #talks = 0
  family: 4 | 6 = 4

  get vip(): string {
    return this.family === 4 ? '203.0.113.9' : '2001:db8::9'
  }

  async furnish(): Promise<void> {
    const { family, vip } = this
    await furnishWorld(this, worldOf(family))
    await this.give('loadBalancer', { id: 'lb', router: 'r', adminUp: true })
    await this.give('balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true })
    for (const name of ['a', 'b'] as const) {
      const place = { pool: 'web', address: addressOf(family, 1, members[name]), port: 8080 }
      await this.give('poolMember', { id: name, ...place, weight: 1, adminUp: true })
      await this.serve(name)
      await serve(this, name, 8081)
    }
    const front = { loadBalancer: 'lb', pool: 'web', address: vip, persistence: 'none' }
    for (const protocol of ['tcp', 'udp'])
      await this.give('vip', { id: protocol, ...front, protocol, port: 80, adminUp: true })
  }

  async give(kind: string, value: Parameters<Stage['put']>[1]): Promise<void> {
    const answer = await this.put(kind, value)
    const failed = typeof answer === 'object' && answer !== null && 'code' in answer
    if (failed) throw new WorldError(`${kind} is refused: ${JSON.stringify(answer)}`)
  }

  async serve(name: string, port = 8080): Promise<void> {
    const words = ['serve', `${port}`, '--reply', 'name', '--name', name]
    const args = ['netns', 'exec', name, process.execPath, stationChild, ...words]
    const server = this.spawn('ip', ...args)
    if (server.stdout === null) return
    const [said] = await once(server.stdout, 'data')
    if (port === 8080) this.#servers.set(name, Number(said))
  }

  /** Disconnects a server, so that it sends neither replies nor resets. */
  async kill(name: string): Promise<void> {
    await this.in(name, 'echo 1 >/proc/sys/net/ipv6/conf/eth0/keep_addr_on_down')
    await this.sh(`ip -n ${name} link set eth0 down`)
    await this.unserve(name)
  }

  /** Undoes `kill`. */
  async revive(name: string): Promise<void> {
    const gateway = addressOf(this.family, 1, 1)
    await this.sh(`ip -n ${name} link set eth0 up; ip -n ${name} route add default via ${gateway}`)
    await this.serve(name)
    await this.status(name, 'active')
  }

  async unserve(name: string): Promise<void> {
    await this.sh(`kill -9 ${this.#servers.get(name)}`)
  }

  async monitor(times: Readonly<Record<string, number>>): Promise<void> {
    await this.give('healthMonitor', { id: 'hm', kind: 'tcp', ...times, adminUp: true })
    await this.ask('PATCH', '/v1/balancerPool/web', { healthMonitor: 'hm' })
  }

  async statusOf(name: string): Promise<unknown> {
    return Object(await this.ask('GET', `/v1/poolMember/${name}`)).status
  }

  status(name: string, status: 'active' | 'inactive'): Promise<unknown> {
    return this.ask('PATCH', `/v1/poolMember/${name}`, { status })
  }

  /** Opens `count` connections and returns the server that replied to each. */
  async poll(station: string, count: number): Promise<readonly string[]> {
    const said = await this.in(
      station,
      `${process.execPath} ${stationChild} poll ${this.vip} 80 ${count}`,
    )
    return said.trim().split(/ (?!E)/)
  }

  /** Starts a program in the station `c`, and returns a function that reads its output so far. */
  startClient(...words: readonly string[]): () => string {
    let text = ''
    this.spawn('ip', 'netns', 'exec', 'c', process.execPath, ...words).stdout?.on(
      'data',
      (chunk) => {
        text += chunk
      },
    )
    return () => text
  }

  /** A socket that sends to the VIP until the test ends; resolves at its first reply or error. */
  async talk(t: ExecutionContext, over: 'tcp' | 'udp'): Promise<Talk> {
    const stopFile = `${this.dir}/stop-${++this.#talks}`
    t.teardown(() => writeFileSync(stopFile, ''))
    const text = this.startClient(stationChild, 'talk', over, this.vip, '80', stopFile)
    const talk = () => text().replaceAll('- ', '').trim()
    await waitFor('the first reply', talk, /./)
    return talk
  }

  /** Opens sockets until each member serves one. */
  async talkToBoth(t: ExecutionContext, over: 'tcp' | 'udp'): Promise<{ a: Talk; b: Talk }> {
    const talks = new Map<string, Talk>()
    // The choice of a member is random: 32 sockets miss one with a probability of 2^-31.
    for (let left = 32; left > 0; left--) {
      const talk = await this.talk(t, over)
      talks.set(talk().charAt(0), talk)
      const [a, b] = [talks.get('a'), talks.get('b')]
      if (a !== undefined && b !== undefined) return { a, b }
    }
    throw new WorldError(`32 ${over} sockets were answered only by ${[...talks.keys()]}`)
  }
}

/** The members that have answered a socket so far, one word for each reply, and its error. */
type Talk = () => string

function countOf(answers: readonly string[], name: string): number {
  return answers.filter((answer) => answer === name).length
}

/** Declares the tests. */
export function testBalance(test: TestFn, options: BalanceOptions): void {
  const { datapath, open, family = 4, usesFlowState = datapath === 'ovs' } = options
  let stage: BalanceStage
  test.before(async () => {
    stage = new BalanceStage(await open(), datapath)
    stage.family = family
    await stage.furnish()
  })
  test.after.always(async () => {
    await stage?.close()
  })

  test.serial('connections are distributed, and members see the client address', async (t) => {
    const answers = await stage.poll('c', 64)
    t.is(countOf(answers, 'a') + countOf(answers, 'b'), 64, answers.join())
    t.true(countOf(answers, 'a') > 8 && countOf(answers, 'b') > 8, answers.join())
    t.regex(await ping(stage, 'c', stage.vip), /3 packets received/)
    const to = `[${stage.vip}]:80`
    for (const over of ['tcp', 'udp'] as const)
      await withPort(stage, 8081, async () =>
        t.is(await ask(stage, 'c', { over, to }), `from ${addressOf(family, 2, 2)} got 5\n`),
      )
  })

  test.serial("a client in the members' subnet and a member itself can use the VIP", async (t) => {
    for (const station of ['d', 'a']) {
      const answers = await stage.poll(station, 12)
      t.is(countOf(answers, 'a') + countOf(answers, 'b'), 12, answers.join())
    }
  })

  test.serial('one source port reaches a member both directly and through the VIP', async (t) => {
    const vip = [`${stage.vip}/80`]
    const direct = Object.values(members).map((n) => `${addressOf(family, 1, n)}/8080`)
    // Like a container, the client gets a port with known addresses.
    const mac = (await stage.in('c', 'cat /sys/class/net/eth0/address')).trim()
    await stage.ask('PATCH', '/v1/port/c', { stations: [{ mac, addresses: [addressOf(4, 2, 2)] }] })
    let port = 20_000
    for (const how of ['tcp closed', 'tcp open', 'udp closed', 'udp open']) {
      const replies = (...servers: string[]) =>
        stage.in('c', `${process.execPath} ${samePortChild} ${how} ${port++} ${servers.join(' ')}`)
      t.regex((await replies(...vip, ...direct)).trim(), /^([ab] a b)( \1)?$/, how)
      t.regex((await replies(...direct, ...vip)).trim(), /^(a b [ab])( \1)?$/, how)
    }

    // One direct connection has got another port, which must outlast the change of its member.
    const resume = `${stage.dir}/resume`
    const text = stage.startClient(samePortChild, 'tcp', resume, `${port}`, ...vip, ...direct)
    await eventually(t, text, /^[ab] a b $/)
    await withPort(stage, 8081, async () => {
      writeFileSync(resume, '')
      await eventually(t, text, /^[ab] a b a b $/)
    })
  })

  test.serial('a connection keeps its source port when its server joins the pool', async (t) => {
    for (const name of Object.keys(members)) await stage.serve(name, 8083)
    const direct = Object.values(members).map((n) => `${addressOf(family, 1, n)}/8083`)
    const joined = `${stage.dir}/joined`
    const steps = [...direct, joined, `${stage.vip}/80`]
    const text = stage.startClient(samePortChild, 'tcp', 'open', '22000', ...steps)
    await eventually(t, text, 'a b ')
    await withPort(stage, 8083, async () => {
      writeFileSync(joined, '')
      await eventually(t, text, /^a b a b ([ab]) a b \1 $/)
    })
  })

  test.serial('one source port also works for a pool that serves all ports', async (t) => {
    const pool = { loadBalancer: 'lb', adminUp: true }
    await stage.serve('a', 8082)
    const [member, vip] = [addressOf(family, 1, members.a), stage.vip.replace(/9$/, '8')]
    await stage.give('balancerPool', { id: 'all', ...pool })
    const all = { id: 'all', pool: 'all', port: 0, adminUp: true }
    await stage.give('poolMember', { ...all, address: member, weight: 1 })
    await stage.give('vip', { ...all, ...pool, address: vip, protocol: 'tcp', persistence: 'none' })
    t.teardown(async () => {
      for (const kind of ['vip', 'poolMember', 'balancerPool'])
        await stage.ask('DELETE', `/v1/${kind}/all`)
    })
    const client = `${process.execPath} ${samePortChild} tcp open 21000`
    const replies = await stage.in('c', `${client} ${member}/8082 ${vip}/8082`)
    t.is(replies.trim(), 'a a a a')
  })

  test.serial('the status shows whether the agents balance', async (t) => {
    const { vips } = (await stage.ask('GET', '/status')) as Status
    t.regex(
      formatFlowStateVips(vips).join(),
      usesFlowState ? /^The VIPs of \S+ need the agents: / : /^$/,
    )
  })

  test.serial('a sticky client stays with one member', async (t) => {
    await stage.ask('PATCH', '/v1/vip/tcp', { persistence: 'sourceIp' })
    const answers = await stage.poll('c', 12)
    await stage.ask('PATCH', '/v1/vip/tcp', { persistence: 'none' })
    t.is(new Set(answers).size, 1, answers.join())
    t.regex(answers[0] ?? '', /^[ab]$/)
  })

  test.serial('a health monitor detects healthy and unhealthy members', async (t) => {
    t.teardown(() => stage.ask('PATCH', '/v1/balancerPool/web', { healthMonitor: null }))
    await stage.monitor({ delaySeconds: 1, timeoutSeconds: 1, maxRetries: 3, minSuccesses: 2 })
    const statuses = async () => [await stage.statusOf('a'), await stage.statusOf('b')]
    await stage.unserve('b')
    await eventually(t, statuses, ['active', 'inactive'])
    t.deepEqual(new Set(await stage.poll('c', 8)), new Set(['a']))
    await stage.serve('b')
    await eventually(t, statuses, ['active', 'active'])
  })

  test.serial('a health check passes filters that accept only replies', (t) =>
    testFilters(t, stage),
  )

  test.serial('the address of a former member gets none of its traffic', (t) => testHeir(t, stage))

  test.serial('when a member fails, only its connections are reset', (t) => testDeath(t, stage))

  test.serial('a pool without healthy members rejects connections immediately', async (t) => {
    for (const name of Object.keys(members)) {
      t.teardown(() => stage.status(name, 'active'))
      await stage.status(name, 'inactive')
    }
    t.deepEqual(await stage.poll('c', 1), ['error ECONNREFUSED'])
    t.is((await stage.talk(t, 'udp'))(), 'error ECONNREFUSED')
    await stage.status('b', 'active')
    t.deepEqual(await stage.poll('c', 3), ['b', 'b', 'b'])
  })
}

/** Runs `work` while the members are configured with another port. */
async function withPort(stage: Stage, port: number, work: () => Promise<unknown>): Promise<void> {
  for (const name of Object.keys(members))
    await stage.ask('PATCH', `/v1/poolMember/${name}`, { port })
  await work()
  for (const name of Object.keys(members))
    await stage.ask('PATCH', `/v1/poolMember/${name}`, { port: 8080 })
}

async function testFilters(t: ExecutionContext, stage: BalanceStage): Promise<void> {
  const accepted = [
    { flow: { is: 'return' } },
    { ethType: { is: 0x0806 } },
    { protocol: { is: 58 } },
  ]
  await stage.give('chain', { id: 'replies' })
  for (const [position, condition] of [...accepted, undefined].entries()) {
    const rule = {
      chain: 'replies',
      position,
      condition,
      action: { kind: condition ? 'accept' : 'drop' },
    }
    await stage.give('rule', { id: `replies-${position}`, ...rule })
  }
  const filter = (chain: string | null) =>
    stage.ask('PATCH', '/v1/port/a', { inboundChain: chain, outboundChain: chain })
  t.teardown(() => filter(null))
  t.teardown(() => stage.ask('PATCH', '/v1/balancerPool/web', { healthMonitor: null }))
  await filter('replies')
  await stage.status('a', 'inactive')
  await stage.monitor({ delaySeconds: 1, timeoutSeconds: 1, maxRetries: 3, minSuccesses: 2 })
  await eventually(t, () => stage.statusOf('a'), 'active')
}

/** The server `a` keeps running, as a container that has inherited the address would. */
async function testHeir(t: ExecutionContext, stage: BalanceStage): Promise<void> {
  const at = (n: number) => addressOf(stage.family, 1, n)
  const member = {
    id: 'a',
    pool: 'web',
    address: at(members.a),
    port: 8080,
    weight: 1,
    adminUp: true,
  }
  await stage.serve('d')
  for (const leave of [
    () => stage.ask('DELETE', '/v1/poolMember/a'),
    () => stage.give('poolMember', { ...member, address: at(4) }),
  ]) {
    const { a: stream } = await stage.talkToBoth(t, 'udp')
    await leave()
    await eventually(t, stream, /^(a )+[bd]( [bd]){4,}$/)
    t.is(countOf(await stage.poll('c', 12), 'a'), 0)
    await stage.give('poolMember', member)
  }
}

async function testDeath(t: ExecutionContext, stage: BalanceStage): Promise<void> {
  const [tcp, udp] = [await stage.talkToBoth(t, 'tcp'), await stage.talkToBoth(t, 'udp')]
  t.teardown(() => stage.revive('a'))
  await stage.kill('a')
  await stage.status('a', 'inactive')
  await eventually(t, tcp.a, /^(a )+error ECONNRESET$/)
  await eventually(t, udp.a, /^(a )+b( b){4,}$/)
  for (const talk of [tcp.b, udp.b]) {
    const before = talk()
    await eventually(t, talk, new RegExp(`^${before}( b){3,}$`))
    t.regex(before, /^b( b)*$/)
  }
  t.deepEqual(new Set(await stage.poll('c', 12)), new Set(['b']))
}
