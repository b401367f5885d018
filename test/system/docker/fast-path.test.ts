/** The fast path on an engine: what takes it, and that it gives way to whatever needs to see packets. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { fastLimits } from '../../../datapath/fast-path.ts'
import { Engine, EngineError, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { askDatagram, Sockets, type Talk } from '../../lab/sockets.ts'

let engine: Engine
let web: Sockets
let outside: Sockets
/** From the first case to the last. */
let standing: readonly Talk[] = []

async function socketsOf(container: string): Promise<Sockets> {
  const pid = await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', container)
  return new Sockets(`/proc/${engine.pid}/root/proc/${pid}/ns/net`)
}

async function onHost(script: string): Promise<string> {
  const { code, stdout, stderr } = await engine.run('sh', '-ec', script)
  if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
  return stdout
}

/** Waits until `midonet status` says so of the fast path; gives its line. */
async function told(pattern: RegExp): Promise<string> {
  let line = ''
  for (const end = Date.now() + 30_000; Date.now() < end; await sleep(500)) {
    line = /^fast path.*/m.exec((await engine.midonet('status')).stdout)?.[0] ?? ''
    if (pattern.test(line)) break
  }
  return line
}

/** The host's NAT keeps a source port; the fast path has its own. */
async function wayOfNew(from = web): Promise<'fast' | 'host'> {
  const talk = await from.connect(outsideAddress, 443)
  const isKept = talk.seenAs === `${hostAddress}:${talk.socket.localPort}`
  await talk.end()
  return isKept ? 'host' : 'fast'
}

async function allStand(): Promise<boolean> {
  return (await Promise.all(standing.map((talk) => talk.echoes()))).every(Boolean)
}

test.before(async () => {
  engine = await Engine.start([], { MIDONET_FAST_PATH: 'on' })
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'ours')
  await engine.sleeper('web', 'ours', '-p', '8080:80', '-p', '5353:53/udp')
  // Docker's own rules are no obstacle.
  await engine.sleeper('theirs', 'bridge', '-p', '8081:80')
  web = await socketsOf('web')
  outside = new Sockets(`/proc/${engine.pid}/root/run/netns/outside`)
  await Promise.all([web.serve(80), web.serveDatagrams(53), outside.serve(443)])
})

test.after.always(async () => {
  for (const one of [web, outside]) one?.close()
  await engine?.close()
})

test.serial('connections out and to published ports take it, and are listed by name', async (t) => {
  t.regex(await told(/by eth0/), /^fast path by eth0/)
  standing = [await web.connect(outsideAddress, 443), await outside.connect(hostAddress, 8080)]
  t.regex(standing[1]?.seenAs ?? '', /^192\.0\.2\.2:/)
  t.true(await allStand())
  const { stdout } = await engine.midonet('dpctl', 'dump-conntrack')
  t.regex(stdout, /orig=\(src=10\.1\.0\.2,.*dport=443\).*established.*kept=fast-path,port=web$/m)
  t.regex(stdout, /orig=\(src=192\.0\.2\.2,.*dport=8080\).*established.*kept=fast-path,port=web$/m)
  t.like(await askDatagram(await outside.datagrams(), hostAddress, 5353), { port: 5353 })
  const theirs = await socketsOf('theirs')
  t.is(await wayOfNew(theirs), 'host')
  theirs.close()
})

test.serial('a rule in DOCKER-USER is heeded, and connections that stand go on', async (t) => {
  await onHost(`iptables -I DOCKER-USER -p tcp --dport 443 -j REJECT --reject-with tcp-reset`)
  t.regex(
    await told(/DOCKER-USER/),
    /takes no new connections: iptables has the rule .* DOCKER-USER/,
  )
  await t.throwsAsync(web.connect(outsideAddress, 443), { code: 'ECONNREFUSED' })
  t.true(await allStand())
  await onHost('iptables -D DOCKER-USER 1')
  await told(/by eth0/)
  t.is(await wayOfNew(), 'fast')
})

test.serial('so are a table of nftables, and routing by policy', async (t) => {
  await onHost(`nft 'add table inet mine; add chain inet mine through { type filter hook forward priority 5; }
    add rule inet mine through counter'`)
  t.regex(await told(/mine/), /nftables has rules in inet mine through/)
  t.is(await wayOfNew(), 'host')
  await onHost('ip rule add from 10.1.0.0/24 table 7; nft delete table inet mine')
  t.regex(await told(/policy/), /the host routes by policy/)
  t.is(await wayOfNew(), 'host')
  await onHost('ip rule delete table 7')
  await told(/by eth0/)
})

test.serial('what the host does not route there does not leave by it', async (t) => {
  await onHost(`ip netns exec outside ip address add 198.51.100.9/32 dev lo
    ip route add prohibit 198.51.100.0/24`)
  await engine.sleeper('other', 'ours', '-p', '8082:80')
  // The gateway looks every three seconds.
  await sleep(5_000)
  await t.throwsAsync(web.connect('198.51.100.9', 443), { code: 'EHOSTUNREACH' })
  await engine.mustDocker('rm', '-f', 'other')
  // Docker does not wait for that; the fast path is told before nftables.
  await onHost(`while nft list table inet midonet | grep -q 'dport 8082'; do sleep 0.2; done`)
  await t.throwsAsync(outside.connect(hostAddress, 8082), { code: 'ECONNREFUSED' })
})

test.serial('without an agent its connections go on, and new ones go the host’s way', async (t) => {
  t.is(await wayOfNew(), 'fast')
  await engine.stopAgent('KILL')
  await sleep((fastLimits.openS + 2) * 1_000)
  t.true(await allStand())
  t.is(await wayOfNew(), 'host')
  await engine.startAgent()
  await told(/by eth0/)
  t.true(await allStand())
  t.is(await wayOfNew(), 'fast')
})

test.serial('turned off, it goes with its last connection', async (t) => {
  await engine.stopAgent()
  await engine.startAgent('022', { MIDONET_FAST_PATH: 'off' })
  t.is(await told(/off/), 'fast path takes no new connections: it is turned off (2 open)')
  t.is(await wayOfNew(), 'host')
  t.true(await allStand())
  await Promise.all(standing.map((talk) => talk.end()))
  t.is(await told(/^$/), '')
  t.notRegex(await onHost('tc qdisc show dev eth0'), /clsact/)
})
