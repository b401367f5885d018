/** Policies in container labels on a real Docker Engine, judged by the packets that arrive outside. */
import { writeFileSync } from 'node:fs'
import type { ExecutionContext } from 'ava'
import {
  addRemoteAddresses,
  countArrivals,
  proxyDns,
  remote,
  withPolicy,
} from '../../lab/docker/policy.ts'
import {
  cli,
  engine,
  fetchFrom,
  network,
  removeAll,
  shell,
  startScript,
  tryFrom,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await addRemoteAddresses()
  await network('red')
  await network('blue')
})

const label = (key: string, value: string) => ['--label', `org.midonet.${key}=${value}`]
const listed = [...proxyDns, ...label('egress', `${remote.public}:80`)]
const codes = async () => (await engine.status()).problemDetails?.map(({ code }) => code) ?? []

/** Starts a server outside. The results are the names of its clients, and the packets to the unlisted address. */
async function watch(t: ExecutionContext) {
  const lines = await startScript(
    t,
    'outside',
    `require('http').createServer(({ url }, reply) => reply.end() && console.log(url.slice(1)))
      .listen(80, () => console.log(''))`,
  )
  const leaks = await countArrivals('leaks', `ip daddr ${remote.private}`)
  return { clients: () => lines().filter(Boolean).toSorted(), leaks }
}

/** Starts a container whose first packets go to the unlisted address, and which then calls the listed one once. */
function startProbe(name: string, on: string, options: readonly string[], from = image) {
  const script = `ping -c 1 -W 1 ${remote.private} & wget -q http://${remote.private}/leak &
    wget -q -O - http://${remote.public}/${name}; exec sleep 1000`
  const run = ['run', '-d', '--stop-timeout', '0', '--name', name, '--network', on]
  return engine.docker(...run, ...options, from, 'sh', '-c', script)
}

scenario('labels hold from the first packet of concurrent starts', async (t) => {
  const { clients, leaks } = await watch(t)
  await cli(
    'chain create name offline',
    'chain create name offline-out',
    `chain offline-out add rule dst ${remote.public} type accept`,
  )
  const names = ['c1', 'c2', 'c3', 'c4', 'c5', 'c6']
  const optionsOf = (at: number) =>
    at % 3 === 0 ? [...label('security-groups', 'offline'), ...proxyDns] : listed
  await Promise.all(names.map((name, at) => startProbe(name, 'red', optionsOf(at))))
  await eventually(t, clients, names)
  t.deepEqual([await leaks(), await codes()], [0, []])
  await startProbe('open', 'red', [])
  await eventually(t, leaks, (count) => count > 0)
})

scenario('a label applies on every network, unless an option replaces its key', async (t) => {
  for (const on of ['red', 'blue']) {
    await webServer(`db-${on}`, on, '--network-alias', 'db')
    await webServer(`other-${on}`, on)
  }
  await webServer('app', 'red', ...proxyDns, ...label('egress', 'db:80'), ...label('ingress', 'db'))
  const option = ['--driver-opt', 'org.midonet.ingress=other-blue']
  await engine.mustDocker('network', 'connect', ...option, 'blue', 'app')
  const results: Record<string, unknown> = {}
  for (const on of ['red', 'blue'])
    for (const peer of [`db-${on}`, `other-${on}`])
      results[peer] = [
        await fetchFrom('app', await engine.address(peer, on)),
        await tryFrom(peer, await engine.address('app', on)),
      ]
  t.deepEqual(results, {
    'db-red': ['db-red', 'app'],
    'other-red': ['refused', 'timeout'],
    'db-blue': ['db-blue', 'timeout'],
    'other-blue': ['refused', 'app'],
  })
  t.deepEqual(await codes(), [])
})

scenario('the label of observe mode reports what the list would deny', async (t) => {
  const { clients } = await watch(t)
  await startProbe('app', 'red', [...listed, ...label('observe', 'true')])
  await eventually(t, clients, ['app', 'leak'])
  const flows = async () => (await engine.midonet('flows', '--denied', 'app')).stdout
  await eventually(t, flows, new RegExp(`${remote.private} +tcp 80 .*would be denied`))
  const suggestion = async () => (await engine.midonet('policy', 'suggest', 'red')).stdout
  await eventually(t, suggestion, new RegExp(`${remote.private}:80`))
})

scenario('a mistake in a label stops the start with a correction', async (t) => {
  const { clients, leaks } = await watch(t)
  for (const [at, [options, expected]] of (
    [
      [label('egress', 'https://example.com/a'), /label org.midonet.egress: .*example.com:443/],
      [label('egres', 'none'), /did you mean org.midonet.egress\?/],
      [label('observe', 'maybe'), /label org.midonet.observe.* true or false/],
      [label('ingress', ''), /label org.midonet.ingress.*none/],
      [label('egress', '@absent'), /absent/],
      [label('egress', 'none'), /169\.254\.0\.53/],
    ] as const
  ).entries())
    t.regex((await startProbe(`app${at}`, 'red', options)).stderr, expected)
  await eventually(t, () => engine.objects('endpoint'), [])
  t.deepEqual([clients(), await leaks(), await codes()], [[], 0, []])
})

scenario("an image's label restricts a container, and never widens it", async (t) => {
  const { clients, leaks } = await watch(t)
  await network('closed', '-o', `org.midonet.egress=${remote.public}`)
  await network('strict', '-o', 'org.midonet.require-policy=true')
  await engine.sleeper('base', 'none')
  const commit = (name: string, text: string) =>
    engine.mustDocker('commit', '--change', `LABEL org.midonet.${text}`, 'base', name)
  await commit('greedy', 'egress=any')
  await commit('modest', `egress=${remote.public}:80`)
  await commit('observed', 'observe=true')
  const errorOf = async (name: string, on: string, from: string, ...options: string[]) =>
    (await startProbe(name, on, [...proxyDns, ...options], from)).stderr
  t.regex(await errorOf('wide', 'closed', 'greedy'), /comes from the image.*"any"/)
  t.regex(await errorOf('unlisted', 'strict', 'modest'), /require-policy/)
  t.is(await errorOf('alone', 'red', 'modest'), '')
  t.is(await errorOf('bounded', 'closed', 'modest'), '')
  t.is(await errorOf('enforced', 'closed', 'observed'), '')
  t.is(await errorOf('own', 'strict', 'greedy', ...label('egress', remote.public)), '')
  await eventually(t, clients, ['alone', 'bounded', 'enforced', 'own'])
  await eventually(t, codes, ['label-from-image'])
  t.is(await leaks(), 0)
})

scenario('a label of a container without a namespace of its own is a problem', async (t) => {
  await engine.sleeper('owner', 'red')
  for (const on of ['host', 'container:owner']) {
    await engine.sleeper('app', on, ...label('egress', 'none'))
    await eventually(t, codes, ['label-without-network'])
    await engine.mustDocker('rm', '-f', 'app')
    await eventually(t, codes, [])
  }
})

scenario('lists hold at boot before Docker responds, also in a moved directory', async (t) => {
  // One slow container stands for the many of a real host. Docker responds only after it has started.
  const [runtime, gate] = ['/var/lib/midonet/slow-runc', '/run/gate']
  const script = `#!/usr/bin/busybox sh
    case " $* " in *" create "*) while [ -e ${gate} ]; do busybox sleep 0.1; done; esac
    exec runc "$@"`
  writeFileSync(`/proc/${engine.pid}/root${runtime}`, script, { mode: 0o755 })
  const flags = ['--add-runtime', `slow=${runtime}`]
  await engine.stopDocker()
  await engine.startDocker(flags)
  const always = ['--restart', 'always']
  await engine.sleeper('slow', 'none', ...always, '--stop-timeout', '0', '--runtime', 'slow')
  await startProbe('labelled', 'red', [...always, ...listed])
  await startProbe('lost', withPolicy('red', { egress: remote.public }), [...always, ...proxyDns])
  const plain = ['run', '-d', ...always, '--stop-timeout', '0', '--network', 'red', image]
  await engine.mustDocker(...plain, 'sh', '-c', `wget http://${remote.public}/plain; sleep 1000`)

  // The old directory stays, and still has the options that the container then loses.
  await engine.stopDocker()
  await shell('cd /var/lib/docker; all=$(ls); mkdir moved; cp -a $all moved')
  flags.push('--data-root', '/var/lib/docker/moved')
  await engine.startDocker(flags)
  await eventually(t, async () => (await engine.status()).endpoints.length, 3)
  await engine.mustDocker('network', 'disconnect', 'red', 'lost')
  await engine.mustDocker('network', 'connect', 'red', 'lost')

  await engine.reboot()
  await shell(`ip -n outside address add ${remote.public}/32 dev lo
    ip -n outside address add ${remote.private}/32 dev lo; touch ${gate}`)
  const { clients, leaks } = await watch(t)
  await engine.startAgent()
  const starting = engine.startDocker(flags)
  try {
    await eventually(t, clients, ['labelled', 'lost', 'plain'])
  } finally {
    await shell(`rm ${gate}`)
    await starting
  }
  await eventually(t, codes, [])
  t.is(await leaks(), 0)
  await removeAll()
})
