/** The life of the DNS forwarder: the setting of dockerd comes and goes, and the agent, Docker and the host restart. */
import test, { type ExecutionContext } from 'ava'
import { dnsForwarderLink } from '../../../gateway/host/nftables.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { lookUp } from '../../lab/dns-upstream.ts'
import {
  createUpstream,
  daemonFlags,
  doctorsLine,
  problemCodes,
  resolves,
  startEngine,
  useUpstream,
  withProxy,
  writeSettings,
} from '../../lab/docker/daemon-dns.ts'
import { type Engine, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

async function start(t: ExecutionContext, settings: object) {
  const upstream = createUpstream()
  const engine = await startEngine(upstream, settings)
  t.teardown(async () => {
    if (!t.passed) t.log(engine.log('node'))
    upstream.close()
    await engine.close()
  })
  return { engine, upstream }
}

async function restartDocker(engine: Engine): Promise<void> {
  await engine.stopDocker()
  await engine.startDocker(daemonFlags)
}

/** Returns what the host has of the forwarder. */
async function traces(engine: Engine): Promise<readonly string[]> {
  const text = await engine.sh('ip link; nft list ruleset; ls /run/midonet')
  return [dnsForwarderLink, 'dns_forward', 'dns-forwarder'].filter((word) => text.includes(word))
}

test.serial('the forwarder comes with the setting, and goes after its last user', async (t) => {
  const live = { 'live-restore': true }
  const { engine } = await start(t, live)
  await engine.mustDocker(
    'network',
    'create',
    '-d',
    'midonet',
    '-o',
    'org.midonet.egress=none',
    'net',
  )
  const job = () => engine.docker('run', '--rm', '--network', 'net', image, 'true')
  t.regex((await job()).stderr, /set "dns": \["169\.254\.0\.53"\] in daemon\.json/)
  t.regex(await doctorsLine(engine), /^not tried +dns +optional: with "dns"/)
  t.deepEqual(await traces(engine), [])
  await writeSettings(engine, { ...live, ...withProxy })
  t.regex(await doctorsLine(engine), /^warning +dns .*restart Docker/)
  await restartDocker(engine)
  t.is((await job()).code, 0)
  // The agent may read the file while an editor has emptied it.
  await writeSettings(engine, {})
  await engine.midonet('status')
  await writeSettings(engine, { ...live, ...withProxy, debug: false })
  t.regex(await doctorsLine(engine), /^ok +dns +all containers use/)
  await engine.stopAgent()
  await engine.startAgent()
  t.regex(await doctorsLine(engine), /^ok +dns +all containers use/, 'after a restart of the agent')
  await writeSettings(engine, live)
  await engine.stopAgent()
  await engine.startAgent()
  // dockerd still has the setting.
  await engine.midonet('status')
  await engine.sleeper('old', 'bridge')
  t.true(await resolves(engine, 'old'), 'before the restart of Docker')
  await restartDocker(engine)
  await eventually(t, () => problemCodes(engine), [])
  await engine.sleeper('new', 'bridge')
  t.true(await resolves(engine, 'old'), 'after the restart of Docker')
  t.not((await job()).code, 0)
  await engine.mustDocker('rm', '-f', 'old')
  await eventually(t, () => traces(engine), [])
  t.deepEqual(await problemCodes(engine), [])
})

test.serial(
  'the forwarder stays for a container that starts just before Docker stops',
  async (t) => {
    const live = { 'live-restore': true }
    const { engine } = await start(t, { ...live, ...withProxy })
    await eventually(t, () => problemCodes(engine), [])
    await writeSettings(engine, live)
    // A busy agent lists the containers up to a second late.
    await engine.signalAgent('STOP')
    await engine.sleeper('old', 'bridge')
    await engine.stopDocker()
    await engine.signalAgent('CONT')
    await engine.startDocker(daemonFlags)
    await engine.sleeper('new', 'bridge')
    await eventually(t, () => problemCodes(engine), [])
    await engine.midonet('status')
    t.true(await resolves(engine, 'old'))
    // The next agent has not seen which container has started when.
    await engine.stopAgent()
    await engine.startAgent()
    await engine.midonet('status')
    t.true(await resolves(engine, 'old'), 'after a restart of the agent')
    await engine.mustDocker('rm', '-f', 'old')
    await eventually(t, () => traces(engine), [])
  },
)

test.serial('containers resolve after restarts of Docker, the agent and the host', async (t) => {
  const { engine, upstream } = await start(t, {})
  const script = 'trap exit TERM; nslookup -type=a other.example.test >/first; sleep 1000 & wait'
  await engine.mustDocker(
    'run',
    '-d',
    '--name',
    'app',
    '--restart',
    'always',
    image,
    'sh',
    '-c',
    script,
  )
  const firstLookup = async () => (await engine.exec('app', 'cat', '/first')).stdout
  const success = new RegExp(`${dnsProxyAddress}.*Address: ${outsideAddress}`, 's')
  await writeSettings(engine, withProxy)
  await restartDocker(engine)
  await eventually(t, firstLookup, success)
  for (const signal of ['KILL', 'TERM'] as const) {
    await engine.stopAgent(signal)
    const ask = lookUp(await engine.namespaceOf('app'), dnsProxyAddress, 'a.test', {
      withinMs: 300,
    })
    t.is((await ask).rcode, 'TIMEOUT')
    await engine.startAgent()
    t.true(await resolves(engine, 'app'))
  }
  t.deepEqual(await problemCodes(engine), [])
  await engine.exec('app', 'rm', '/first')
  upstream.close()
  await engine.reboot()
  await useUpstream(engine, upstream)
  await engine.startAgent()
  await engine.startDocker(daemonFlags)
  await eventually(t, firstLookup, success)
  await eventually(t, () => problemCodes(engine), [])
})

test.serial('no query leaves without the agent, and --clean and off are reported', async (t) => {
  const { engine, upstream } = await start(t, withProxy)
  await engine.sleeper('app', 'bridge')
  await engine.outside('ip', 'address', 'add', `${dnsProxyAddress}/32`, 'dev', 'lo')
  await upstream.listen(dnsProxyAddress, 53, await engine.namespaceOf('outside'))
  const ask = async () =>
    (await lookUp(await engine.namespaceOf('app'), dnsProxyAddress, 'a.test', { withinMs: 700 }))
      .rcode
  await engine.stopAgent()
  t.is(await ask(), 'TIMEOUT')
  const { stderr } = await engine.midonet('agent', '--clean')
  t.regex(stderr, /dockerd has the DNS server 169\.254\.0\.53, so containers resolve no external/)
  t.deepEqual(await traces(engine), [])
  await engine.startAgent('022', { MIDONET_DNS_FORWARDER: 'off' })
  t.deepEqual(await problemCodes(engine), ['dns-forwarder-off'])
  t.deepEqual(await traces(engine), [])
  // An administrator runs another server at the address.
  await engine.sh(`ip address add ${dnsProxyAddress}/32 dev lo`)
  t.deepEqual(await problemCodes(engine), [])
})

test.serial('further servers of dockerd are the upstream servers and the fallback', async (t) => {
  const { engine, upstream } = await start(t, { dns: [dnsProxyAddress, outsideAddress] })
  upstream.close()
  await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
  await engine.mustDocker('network', 'create', 'user')
  await engine.sleeper('app', 'user')
  const name = 'other.example.test'
  const ask = async (server: string) =>
    (await lookUp(await engine.namespaceOf('app'), server, name)).addresses
  t.deepEqual(await ask(dnsProxyAddress), [outsideAddress])
  await engine.stopAgent()
  t.deepEqual(await ask('127.0.0.11'), [outsideAddress])
})
