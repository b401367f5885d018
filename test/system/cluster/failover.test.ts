/** Three Docker hosts: the view of all hosts from one, and the death, return and removal of another. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { block, must, mustType, obey, outputOf, type } from '../../lab/cluster/commands.ts'
import { type DockerCluster, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { addressesOf, fetchPage, serve } from '../../lab/cluster/service.ts'
import { form, problemsOf, settle, slowMs, waitForProblem } from '../../lab/cluster/state.ts'
import { composeWith } from '../../lab/docker/compose.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

let cluster: DockerCluster
let [h1, h2, h3] = [] as unknown as [Engine, Engine, Engine]

test.before(async (t) => {
  t.timeout(600_000)
  cluster = await startMachines(3)
  ;[h1, h2, h3] = cluster.engines as [Engine, Engine, Engine]
  await form(cluster.engines)
  for (const engine of cluster.engines) {
    await must(engine, 'network', 'create', 'shop')
    await serve(engine, `client${cluster.engines.indexOf(engine) + 1}`, '--restart', 'always')
  }
  for (const engine of [h1, h2]) await serve(engine, 'replica', '--restart', 'always')
  await serve(h2, 'app', '--restart', 'always')
  // A host publishes a name only once Docker lists the container, which can be a second after its start.
  await eventually(t, () => countOf('app'), [1, 1])
})

test.beforeEach((t) => t.timeout(600_000))
test.afterEach.always((t) => cluster.logFailure(t))
test.after.always(() => cluster.close())

const countOf = async (name: string) =>
  Object.values(await addressesOf(h3, 'client3', name)).map(({ length }) => length)

async function bootSecond(): Promise<void> {
  cluster.setPartitioned(1, false)
  await h2.startAgent()
  await h2.startDocker()
}

test.serial('cluster status judges the tunnel between two other hosts', async (t) => {
  await must(h1, 'cluster', 'status')
  const open = await block(h3, `ip saddr ${underlayOf(1)} udp dport 4789`)
  try {
    t.regex(
      await must(h3, 'trace', 'client3', 'app:80'),
      /cannot reach app:80: the tunnel to host h2/,
    )
    const { code, text } = await type(h1, 'midonet cluster status')
    t.is(code, 1)
    t.regex(text, /^h2 .* down to h3 .*between the hosts h2 and h3.*allow UDP 4789.*behind NAT/ms)
    t.regex(await must(h1, 'status'), /PROBLEM no packet passes between the hosts h2 and h3/)
  } finally {
    await open()
  }
  await must(h1, 'cluster', 'status')
})

test.serial(
  'the suggestion of all hosts allows what they have seen, and flows shows a denial',
  async (t) => {
    const service = (labels: object) => ({
      image,
      command: ['sh', '-c', 'echo up >/www/index.html; exec httpd -f -h /www'],
      stop_signal: 'SIGKILL',
      dns: '169.254.0.53',
      labels,
    })
    const observed = service({ 'org.midonet.observe': 'true' })
    const networks = { default: { name: 'shop', external: true } }
    const file = JSON.stringify({ services: { web: observed, db: observed }, networks })
    const up = async (...flags: string[]) => {
      t.like(await composeWith(h2, '1.29', file, ...flags, '-p', 'blog', 'up', '-d', 'db'), {
        code: 0,
      })
      t.like(await composeWith(h3, '1.29', file, ...flags, '-p', 'blog', 'up', '-d', 'web'), {
        code: 0,
      })
      await eventually(t, () => fetchPage(h3, 'blog_web_1', 'db'), 'up')
    }
    await up()
    t.regex((await h3.midonet('policy', 'suggest', 'blog')).stderr, /run on h2, and only --all/)
    t.regex(await outputOf(h1, 'policy', 'suggest', 'blog'), /add --all/)
    const suggestion = await must(h1, 'policy', 'suggest', '--all', 'blog')
    t.regex(
      suggestion,
      /on h2, h3, .*No records were lost.*ingress: blog\/web:80.*egress: blog\/db:80/s,
    )
    const json = JSON.parse(await must(h1, 'policy', 'suggest', '--all', '--json', 'shop'))
    t.like(json, { hosts: ['h2', 'h3'], isComplete: false, notes: [{ code: 'host-missing' }] })
    for (const engine of [h2, h3])
      await engine.run('sh', '-c', 'echo "$0" >/run/lists.yaml', suggestion)
    await up('-f', '/run/lists.yaml')

    t.is(await fetchPage(h2, 'client2', 'db'), '')
    t.regex(
      await outputOf(h1, 'flows', '--denied', 'db'),
      /containers on h2.*add --all.*no traffic/s,
    )
    const flows = await must(h1, 'flows', '--all', 'db')
    t.regex(flows, /^h2 .* client2 +blog_db_1 +tcp 80 .*denied/m)
    t.regex(flows, /blog_web_1 on h3 +blog_db_1 +tcp 80 .*allowed/)
    for (const kind of ['hostQuery', 'hostAnswer']) await eventually(t, () => h1.objects(kind), [])
  },
)

test.serial('a host whose agent is down keeps its names, and its record is missing', async (t) => {
  await h2.stopAgent('KILL')
  await waitForProblem(h3, 'cluster-agent-down')
  // Two rounds of probes end in this time.
  await sleep(10_000)
  t.deepEqual(await countOf('replica'), [2, 2])
  t.regex(await must(h3, 'trace', 'client3', 'app:80'), /can reach/)
  const missing = /record of host h2 is missing, because its agent is down/
  t.regex(await must(h1, 'flows', '--all'), missing)
  t.regex((await h1.midonet('policy', 'suggest', '--all', 'blog')).stderr, missing)
  await h2.startAgent()
  await settle(h1, 3, 3)
})

test.serial(
  'a name leaves a dead host, and stays with its replacement when that returns',
  async (t) => {
    const old = await h2.address('app', 'shop')
    await cluster.powerOff(1)
    t.regex(await must(h3, 'trace', 'client3', 'app:80'), /cannot reach app:80: host h2 is down/)
    await eventually(t, () => countOf('replica'), [1, 1])
    t.deepEqual(await addressesOf(h3, 'client3', 'app'), { file: [old], dns: [old] })

    const moved = await serve(h1, 'app')
    await eventually(t, () => addressesOf(h3, 'client3', 'app'), { file: [moved], dns: [moved] })
    t.is(await fetchPage(h3, 'client3', 'app'), 'h1')
    t.regex(await must(h3, 'trace', 'client3', 'app:80'), /can reach.*the one on h1/s)
    t.regex(await must(h3, 'trace', 'client3', `${old}:80`), /host h2 is down.*on another host/)

    await bootSecond()
    await settle(h1, 3, 3)
    await eventually(t, () => countOf('replica'), [2, 2])
    await h1.mustDocker('restart', 'app')
    await h1.stopAgent()
    await h1.startAgent()
    const dns = [await h1.address('app', 'shop'), await h2.address('app', 'shop')]
    const expected = { file: dns.slice(0, 1), dns }
    await eventually(t, () => addressesOf(h3, 'client3', 'app'), expected)
    for (let round = 0; round < 8; round++)
      t.deepEqual(await addressesOf(h3, 'client3', 'app'), expected)
    t.is(await fetchPage(h2, 'client2', 'app'), 'h1')
    t.regex(await waitForProblem(h1, 'name-on-two-hosts'), /name app moved to host h1 while h2/)
    await obey(h2, await waitForProblem(h2, 'name-on-two-hosts'))
    for (const engine of cluster.engines) await eventually(t, () => problemsOf(engine), {})
  },
)

test.serial('a removed host that returns after a rotation says so, and leaves', async (t) => {
  await cluster.powerOff(1)
  const removal = await obey(
    h1,
    await waitForProblem(h1, 'cluster-voter-down'),
    /midonet host remove h2/,
  )
  const [voter] = await settle(h1, 1, 2)
  await eventually(t, () => problemsOf(h1), {}, slowMs)
  await obey(voter === 'h1' ? h1 : h3, removal, /midonet cluster rotate/)
  await bootSecond()
  t.regex(await outputOf(h2, 'cluster', 'recover'), /was removed/)
  const message = await waitForProblem(h2, 'cluster-revoked')
  t.deepEqual((await h2.status()).problems, [message])
  t.notRegex(await outputOf(h2, 'cluster', 'status'), /recover/)
  const startMs = performance.now()
  t.regex(await obey(h2, message, /midonet cluster leave/), /is a single host/)
  t.log(`leave took ${Math.round(performance.now() - startMs)} ms`)
  t.regex(await mustType(h1, 'midonet cluster status'), /2 hosts/)
})
