/** Two Docker hosts that form a cluster, and the attempts of a user to run one Compose file on both. */
import test from 'ava'
import { must, obey, remedyIn } from '../../lab/cluster/commands.ts'
import { type DockerCluster, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { etcdPid } from '../../lab/cluster/etcd.ts'
import { onUnderlay, problemsOf, slowMs, tokenIn } from '../../lab/cluster/state.ts'
import { type ComposeVersion, composeWith } from '../../lab/docker/compose.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { examplesOf } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'

let machines: DockerCluster | undefined
let [h1, h2] = [] as unknown as [Engine, Engine]

const releasedForm = (name: string) =>
  `{driver: midonet, ipam: {driver: midonet, options: {org.midonet.network: ${name}}}}`
let version: ComposeVersion = '5'

test.before(async (t) => {
  t.timeout(300_000)
  machines = await startMachines(2)
  ;[h1, h2] = machines.engines as [Engine, Engine]
})

test.beforeEach((t) => t.timeout(300_000))
test.afterEach.always('show the logs of the agents', (t) => machines?.logFailure(t))
test.after.always(() => machines?.close())

function compose(engine: Engine, project: string, network: string, words: string) {
  const service = `{image: "${image}", command: sleep 600, stop_signal: SIGKILL}`
  const file = `services: {web: ${service}, db: ${service}}\nnetworks: {default: ${network}}`
  return composeWith(engine, version, file, '-p', project, ...words.split(' '))
}

/** Removes a project, and starts it as a message says. */
async function follow(project: string, message: string): Promise<boolean> {
  for (const engine of [h1, h2]) await compose(engine, project, '{driver: midonet}', 'down')
  for (const engine of [h1, h2]) await obey(engine, message, /midonet network create \w+/)
  return span(project, remedyIn(message, /as: (\{name: .*?\})/))
}

/** Starts the project afresh with one service on each host, and waits until one resolves and reaches the other. */
async function span(project: string, network: string): Promise<boolean> {
  await Promise.all([h1, h2].map((engine) => compose(engine, project, network, 'down')))
  for (const [engine, service] of [
    [h1, 'db'],
    [h2, 'web'],
  ] as const) {
    const { code, stderr } = await compose(engine, project, network, `up -d ${service}`)
    if (code !== 0) throw new Error(stderr)
  }
  return h2.reaches(`${project}-web-1`, 'db')
}

test.serial(
  'a conflict at join names the networks, and default subnets do not conflict',
  async (t) => {
    // Two random ids would get the same subnet in one of 256 runs.
    for (const [at, engine] of [h1, h2].entries()) {
      await engine.stopAgent()
      const id = `00000000-0000-4000-8000-00000000000${at}`
      await engine.run('sh', '-c', `cd /var/lib/midonet; rm -r store; echo ${id} >host-id`)
      await engine.startAgent()
      await must(engine, 'network', 'create', `own${at}`)
      const flags = ['-d', 'midonet', '--ipam-driver', 'midonet', '--subnet', '10.5.0.0/24']
      await engine.mustDocker('network', 'create', ...flags, `web${at}`)
    }
    const token = tokenIn(await must(h1, 'cluster', 'init', '--no-encrypt', ...onUnderlay))
    const first = await etcdPid(h1)
    const { stderr } = await h2.midonet('cluster', 'join', token)
    t.regex(
      stderr,
      /changed:\n.* of network web1 on this host overlaps .* of network web0 in the cluster.*\n$/,
    )
    await h2.mustDocker('network', 'rm', 'web1')
    await must(h2, 'cluster', 'join', token)
    // The refused join has revoked a certificate, so the only voter restarts etcd. The status reports that outage.
    const isOther = (pid: string) => pid !== '' && pid !== first
    await eventually(t, () => etcdPid(h1), isOther, slowMs)
    for (const engine of [h1, h2]) await eventually(t, () => problemsOf(engine), {})
  },
)

test.serial(
  'separate networks of one name get a note, whose Compose form joins them',
  async (t) => {
    for (const engine of [h1, h2])
      t.is((await compose(engine, 'a', '{driver: midonet}', 'up -d db')).code, 0)
    const text = await eventually(t, () => must(h2, 'status'), /NOTE network a_default is separate/)
    t.regex(text, /^h2: no problems/)
    await must(h2, 'cluster', 'status')
    t.true(await follow('a', text))
    t.notRegex(await must(h2, 'status'), /NOTE/)
  },
)

test.serial('the command in the note joins them too', async (t) => {
  for (const engine of [h1, h2])
    await engine.mustDocker('network', 'create', '-d', 'midonet', 'lan')
  const text = await eventually(t, () => must(h1, 'status'), /NOTE network lan is separate/)
  for (const engine of [h1, h2]) await engine.mustDocker('network', 'rm', 'lan')
  const words = remedyIn(text, /midonet (network create \S+)/).split(' ')
  t.regex(await must(h1, ...words), /^Created/)
  t.regex(await must(h2, ...words), /^Attached/)
})

test.serial('the name as a driver option is rejected with the form that works', async (t) => {
  const named = (name: string) => `driver: midonet, driver_opts: {org.midonet.network: ${name}}`
  const { stderr } = await compose(h1, 'b', `{${named('b1')}}`, 'up -d db')
  t.true(await follow('b', stderr))
  const withIpam = `{${named('shop')}, ipam: {driver: midonet}}`
  t.is((await compose(h1, 'c', withIpam, 'up -d db')).code, 0)
  const second = await compose(h2, 'c', withIpam, 'up -d web')
  await obey(h2, second.stderr, /midonet network attach \w+/)
  t.like(await compose(h2, 'c', remedyIn(second.stderr, /as: (\{name: .*?\})/), 'up -d web'), {
    code: 0,
  })
  await eventually(t, () => h2.reaches('c-web-1', 'db', 1), true)
  await h2.mustDocker('rm', '--force', 'c-web-1')
  await must(h2, 'network', 'rm', 'shop')
  t.true(await span('c', releasedForm('shop')))
})

for (const [at, tested] of (['2.26', '2', '5'] as const).entries())
  test.serial(
    `the form of the tutorial works with Compose ${tested}, and the released one works or is explained`,
    async (t) => {
      version = tested
      t.teardown(() => {
        version = '5'
      })
      const [first] = examplesOf(
        'docs/tutorial/multi-host.md',
        'Run one Compose file on three hosts',
      )
      const commands = first?.commands ?? ''
      for (const engine of [h1, h2]) await obey(engine, commands, /midonet network create \w+/)
      const form = remedyIn(commands, /default:\n(.*)\nEND/s).replace('\n', ',')
      t.true(await span(`blog${at}`, `{${form}}`))
      for (const engine of [h1, h2]) await compose(engine, `blog${at}`, `{${form}}`, 'down')
      t.is(await span(`d${at}`, releasedForm(`d${at}`)), tested === '5')
      if (tested === '5') return
      const note = await eventually(
        t,
        () => must(h2, 'status'),
        /Compose 2\.\d+ ignores ipam.options/,
      )
      t.true(await follow(`d${at}`, note))
    },
  )

test.serial('attach says that Compose has attached the host', async (t) => {
  const text = await must(h2, 'network', 'attach', 'shop')
  t.regex(text, /^Already attached to network shop \(.*\) as Docker network c_default/)
  await h2.sleeper('twin', remedyIn(text, /--network (\S+)/))
  const { code, stderr } = await h2.midonet(
    'network',
    'attach',
    'shop',
    '-o',
    'org.midonet.mtu=1300',
  )
  t.is(code, 1)
  t.regex(stderr, /as Docker network c_default, with other settings; omit the options/)
})

test.serial('a trace says which container of a name it has chosen', async (t) => {
  await h1.sleeper('twin', 'c_default')
  const trace = (from: string, to: string) =>
    h2.midonet('trace', from, to).then((result) => result.stdout)
  const text = await eventually(
    t,
    () => trace('twin', 'c-db-1'),
    /named twin.* starts at the one on h2/,
  )
  const other = remedyIn(text, /For the one on h1, specify (\S+)\./)
  t.is(other, await h1.address('twin', 'c_default'))
  t.regex(await trace('c-web-1', 'twin'), /named twin.* goes to the one on h2/)
  t.regex(await trace('c-web-1', other), /tunneled to host h1/)
  t.notRegex(await trace('c-web-1', 'c-db-1'), /Several hosts/)
})
