/** The fast path with a real engine: the traffic that uses it, and the host rules that disable it. */
import test, { type ExecutionContext } from 'ava'
import { captureDuring } from '../../lab/capture.ts'
import { Engine, EngineError, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { askDatagram, Sockets, type Talk } from '../../lab/sockets.ts'
import { timers, waitForPasses } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

const settings = { MIDONET_FAST_PATH: 'on', ...timers({ gatewayCheck: 1_000 }) }

let engine: Engine
let web: Sockets
let outside: Sockets

async function socketsOf(name: string): Promise<Sockets> {
  return new Sockets(await engine.namespaceOf(name))
}

async function onHost(script: string): Promise<string> {
  const { code, stdout, stderr } = await engine.run('sh', '-ec', script)
  if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
  return stdout
}

/** The fast path's obstacle, else `by DEVICE`; empty when it is not installed. */
async function state(): Promise<string> {
  const { fastPath } = await engine.status()
  return fastPath === undefined ? '' : (fastPath.obstacle ?? `by ${fastPath.devices}`)
}

async function statusLine(): Promise<string | undefined> {
  return /^fast path.*/m.exec((await engine.midonet('status')).stdout)?.[0]
}

/** Identifies the path of a new connection. The host's NAT preserves the source port, and the fast path does not. */
async function wayOfNew(from = web): Promise<'fast' | 'host'> {
  const talk = await from.connect(outsideAddress, 443)
  const isKept = talk.seenAs === `${hostAddress}:${talk.socket.localPort}`
  await talk.end()
  return isKept ? 'host' : 'fast'
}

/** An outgoing and an incoming connection on the fast path, open until the end of the test. */
async function establish(t: ExecutionContext): Promise<readonly Talk[]> {
  const talks = [await web.connect(outsideAddress, 443), await outside.connect(hostAddress, 8080)]
  t.teardown(() => endAll(talks))
  return talks
}

async function endAll(talks: readonly Talk[]): Promise<void> {
  await Promise.all(talks.filter(({ socket }) => !socket.destroyed).map((talk) => talk.end()))
}

async function allEcho(talks: readonly Talk[]): Promise<boolean> {
  return (await Promise.all(talks.map((talk) => talk.echoes()))).every(Boolean)
}

test.before(async () => {
  engine = await Engine.start([], settings)
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'ours')
  await engine.sleeper('web', 'ours', '-p', '8080:80', '-p', '5353:53/udp')
  // Docker's own rules do not disable the fast path.
  await engine.sleeper('theirs', 'bridge', '-p', '8081:80')
  web = await socketsOf('web')
  outside = await socketsOf('outside')
  await Promise.all([web.serve(80), web.serveDatagrams(53), outside.serve(443)])
})

test.after.always(async () => {
  for (const one of [web, outside]) one?.close()
  await engine?.close()
})

test.beforeEach(async () => {
  await waitFor('the fast path to open', state, 'by eth0')
})

test.serial(
  'egress and published connections use the fast path and are listed by name',
  async (t) => {
    t.regex((await statusLine()) ?? '', /^fast path \(experimental\) active on eth0/)
    const talks = await establish(t)
    t.regex(talks[1]?.seenAs ?? '', /^192\.0\.2\.2:/)
    t.true(await allEcho(talks))
    const { stdout } = await engine.midonet('dpctl', 'dump-conntrack')
    t.regex(stdout, /orig=\(src=10\.1\.0\.2,.*dport=443\).*established.*kept=fast-path,port=web$/m)
    t.regex(
      stdout,
      /orig=\(src=192\.0\.2\.2,.*dport=8080\).*established.*kept=fast-path,port=web$/m,
    )
    t.like(await askDatagram(await outside.datagrams(), hostAddress, 5353), { port: 5353 })
    const theirs = await socketsOf('theirs')
    t.is(await wayOfNew(theirs), 'host')
    theirs.close()
  },
)

test.serial('a capture has both directions of a connection on the fast path', async (t) => {
  const talk = await web.connect(outsideAddress, 443)
  t.teardown(() => endAll([talk]))
  t.not(talk.seenAs, `${hostAddress}:${talk.socket.localPort}`)
  const { packets } = await captureDuring(
    engine,
    { words: 'web -c 40', filter: 'tcp' },
    async () => {
      for (let round = 0; round < 20; round++) t.true(await talk.echoes())
    },
  )
  t.regex(packets, /^IP 10.1.0.2.\d+ > 192.0.2.2.443: Flags \[P/m)
  t.regex(packets, /^IP 192.0.2.2.443 > 10.1.0.2.\d+: Flags \[P/m)
})

test.serial(
  'a DOCKER-USER rule disables the fast path, and established connections continue',
  async (t) => {
    const talks = await establish(t)
    const rule = 'DOCKER-USER -p tcp --dport 443 -j REJECT --reject-with tcp-reset'
    await onHost(`iptables -w -I ${rule}`)
    try {
      await eventually(t, state, /^iptables has the rule .* DOCKER-USER/)
      await t.throwsAsync(web.connect(outsideAddress, 443), { code: 'ECONNREFUSED' })
      t.true(await allEcho(talks))
    } finally {
      await onHost(`iptables -w -D ${rule}`)
    }
    await eventually(t, state, 'by eth0')
    t.is(await wayOfNew(), 'fast')
  },
)

test.serial('a network with a source address does not use the fast path', async (t) => {
  await onHost('ip address add 192.0.2.7/24 dev eth0')
  const source = ['-o', 'com.docker.network.host_ipv4=192.0.2.7', '--subnet', '10.7.0.0/24']
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...source, 'mail')
  await engine.sleeper('mail', 'mail', '-p', '8025:25')
  const mail = await socketsOf('mail')
  t.teardown(() => mail.close())
  await mail.serve(25)
  const talks = [await mail.connect(outsideAddress, 443), await outside.connect(hostAddress, 8025)]
  t.is(talks[0]?.seenAs, `192.0.2.7:${talks[0]?.socket.localPort}`)
  t.true(await allEcho(talks))
  await endAll(talks)
  t.is(await wayOfNew(), 'fast')
})

test.serial('a foreign nftables table disables the fast path', async (t) => {
  await onHost(`nft 'add table inet mine; add chain inet mine through { type filter hook forward priority 5; }
    add rule inet mine through counter'`)
  t.teardown(() => onHost('nft delete table inet mine'))
  await eventually(t, state, /nftables has rules in inet mine through/)
  t.is(await wayOfNew(), 'host')
})

test.serial('policy routing disables the fast path', async (t) => {
  await onHost('ip rule add from 10.1.0.0/24 table 7')
  t.teardown(() => onHost('ip rule delete table 7'))
  await eventually(t, state, /the host uses policy routing/)
  t.is(await wayOfNew(), 'host')
})

test.serial("the fast path follows the host's routes", async (t) => {
  await onHost(`ip netns exec outside ip address add 198.51.100.9/32 dev lo
    ip route add prohibit 198.51.100.0/24`)
  await engine.sleeper('other', 'ours', '-p', '8082:80')
  await waitForPasses(engine, 'gateway')
  t.is(await state(), 'by eth0')
  await t.throwsAsync(web.connect('198.51.100.9', 443), { code: 'EHOSTUNREACH' })
  await engine.mustDocker('rm', '-f', 'other')
  // Docker does not wait for the removal. The fast path is updated before nftables.
  const rules = () => onHost('nft list table inet midonet')
  await eventually(t, rules, (text) => !text.includes('dport 8082'))
  await t.throwsAsync(outside.connect(hostAddress, 8082), { code: 'ECONNREFUSED' })
})

test.serial(
  "without an agent, fast path connections continue and new ones use the host's NAT",
  async (t) => {
    const talks = await establish(t)
    t.is(await wayOfNew(), 'fast')
    await engine.stopAgent('KILL')
    try {
      // The datapath closes the fast path by itself when no agent has renewed it for ten seconds.
      await eventually(t, wayOfNew, 'host', 60_000)
      t.true(await allEcho(talks))
    } finally {
      await engine.startAgent()
    }
    await eventually(t, state, 'by eth0')
    t.true(await allEcho(talks))
    t.is(await wayOfNew(), 'fast')
  },
)

test.serial('a disabled fast path is removed with its last connection', async (t) => {
  const restart = async (MIDONET_FAST_PATH: string) => {
    await engine.stopAgent()
    await engine.startAgent('022', { ...settings, MIDONET_FAST_PATH })
  }
  const talks = await establish(t)
  t.teardown(() => restart('on'))
  await restart('off')
  const off = { devices: [], obstacle: 'it is turned off', connections: 2 }
  await eventually(t, async () => (await engine.status()).fastPath, off)
  t.is(
    await statusLine(),
    `fast path (experimental) disabled for new connections: ${off.obstacle} (2 open)`,
  )
  t.is(await wayOfNew(), 'host')
  t.true(await allEcho(talks))
  await endAll(talks)
  await eventually(t, state, '')
  t.notRegex(await onHost('tc qdisc show dev eth0'), /clsact/)
})
