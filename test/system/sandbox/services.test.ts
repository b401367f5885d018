/** The services and the ports of jobs, for a user who is not root. */
import test from 'ava'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'
import { asUser, SandboxWorld, summaryOf } from './world.ts'

let world: SandboxWorld
const start = fixture(async () => {
  world = await SandboxWorld.start()
  await world.addRedis()
})

test.after.always(() => world?.close())
test.afterEach.always(async (t) => {
  if (t.passed) return
  t.log(world?.engine.log('node'))
  await world?.sh('docker ps -aq | xargs -r docker rm -f')
})

const run = (words: string) => world.sh(`${asUser} midonet run ${words}`)
const web = (name: string, options = '') =>
  `--service '${name}=${options} -h ${name} busybox httpd -fh /etc'`

test.serial('a job uses a database that shares its list and its report', async (t) => {
  await start()
  await world.must(`printf 'packages.example.com:80\\n!telemetry.example.net\\n' >list`)
  const slowly = 'wget -qO- packages.example.com; wget -qO- telemetry.example.net; sleep 1'
  const service = `db=--health-cmd "redis-cli ping" --health-interval 300ms --health-retries 200 redis:7
    sh -c "${slowly}; exec /run/redis-server --protected-mode no"`
  const result = await run(
    `--allow-file list --service '${service}' --fail-on-denied --save-list used -- --name ci redis:7 redis-cli -h db incr n`,
  )
  const summary =
    'allowed  db:6379                  1 connection\n' +
    'allowed  packages.example.com:80  1 connection of service db (by lookup)\n' +
    'denied   telemetry.example.net    2 lookups of service db (expected)\n'
  t.like(result, { code: 0, stdout: '1\n' }, result.stderr)
  t.is(result.stderr.replace(/^midonet: waiting for .*\n/, ''), summary)
  t.is(await world.must('stat -c %u used; grep -v "#" used'), '1000\npackages.example.com:80')
  t.regex((await world.sh('midonet policy report ci')).stdout, /2 lookups of service db/)
  t.deepEqual(await world.leftovers(), [])
  await eventually(t, () => world.engine.objects('policyList'), [])
})

if (isLong) {
  test.serial('four services and the job reach each other, but not the host', async (t) => {
    await start()
    const { ended, output } = await world.launch(
      `${['a', 'b', 'c', 'd'].map((name) => web(name)).join(' ')} -- --name five -h main busybox sh -c 'httpd -h /etc; echo ready; sleep 600'`,
    )
    const get = (from: string, names: string) =>
      world.sh(`docker exec ${from} sh -c 'for n in ${names}; do wget -qO- $n/hostname; done'`)
    t.is((await get('five', 'a b c d')).stdout, 'a\nb\nc\nd\n')
    t.is((await get('five-a', 'd job host.docker.internal')).stdout, 'd\nmain\n')
    await eventually(t, () => output.stderr, /denied host:80 of service a; .* --job five host:80/)
    await world.must('docker kill five-a')
    await eventually(t, () => output.stderr, /warning: service a has exited with status 137/)
    t.is((await get('five', 'b')).stdout, 'b\n')
    t.deepEqual((await world.engine.status()).problems, [])
    await world.must('docker kill five')
    t.regex((await ended).stderr, /^allowed +job:80 +1 connection of service a$/m)
    t.deepEqual(await world.leftovers(), [])
  })

  test.serial("only the host's loopback reaches the ports and services of a job", async (t) => {
    await start()
    const ports = '-p 127.0.0.1:3000:80 -p [::1]:3001:80'
    const { ended } = await world.launch(
      `${web('db', '-p 127.0.0.1:3002:80')} -- --name dev -h dev ${ports} busybox sh -c 'httpd -h /etc; echo ready; sleep 600'`,
    )
    const fetch = (targets: string) =>
      `for at in ${targets}; do busybox timeout 1 busybox wget -qO- http://$at/hostname || :; done`
    t.is(await world.must(fetch('127.0.0.1:3000 [::1]:3001 127.0.0.1:3002')), 'dev\ndev\ndb')
    const addresses = await world.must(
      'echo $(docker exec dev hostname -i) $(docker exec dev-db hostname -i)',
    )
    const attempts = fetch(`${addresses} ${hostAddress}:3000 ${hostAddress}:3002 db 44.1.0.1`)
    t.is((await run(`--allow any -- busybox sh -c '${attempts}'`)).stdout, 'outside\n')
    t.is(await world.must(`docker run --rm busybox sh -c '${attempts}'`), 'outside')
    t.is(await world.must(`ip netns exec outside sh -c '${fetch(`${hostAddress}:3000`)}'`), '')
    await world.must('docker kill dev')
    await ended
  })

  test.serial('a service that would widen the sandbox or that fails starts no job', async (t) => {
    await start()
    const failing = '--health-cmd "echo no socket; false" --health-interval 100ms'
    for (const [service, message] of [
      ['--network host busybox', /--service db: --network=host is refused/],
      ['-l org.midonet.egress=any busybox', /--service db: --label=.* is refused/],
      ['-p 5432:5432 busybox', /--service db: --publish=5432:5432 is refused/],
      ['-v /run:/r busybox', /exposes \/(var\/)?run\/docker.sock/],
      ['-v /var/lib:/r busybox', /exposes \/var\/lib\//],
      ['-v /var/lib/docker/containers:/r busybox', /cannot check the mounts|exposes/],
      ['--pull never absent', /service db has exited with status 125.*No such image/s],
      [
        '--health-cmd true busybox sh -c "echo no password; exit 4"',
        /status 4; .*\n {2}no password/,
      ],
      [`${failing} busybox sleep 60`, /service db has failed its health check \(no socket\)/],
    ] as const) {
      const result = await run(`--service 'db=${service}' --report failed -- busybox echo started`)
      t.is((await world.sh('cat failed')).stdout, '', 'a job that has not run has no report')
      t.like(result, { code: 125, stdout: '' }, service)
      t.regex(result.stderr, message)
      t.deepEqual(await world.leftovers(), [])
    }
  })

  test.serial("the labels of a service's image change nothing", async (t) => {
    await start()
    await world.must(`docker create --name base -l org.midonet.egress=any -l midonet.job.service=x busybox true
      docker commit base labelled; docker rm base`)
    const service =
      'db=--health-cmd "ls /done" --health-interval 300ms --health-retries 200 labelled sh -c "wget 44.1.0.1; touch /done; sleep 60"'
    const { stderr } = await run(`--service '${service}' -- labelled wget -q 44.1.0.2`)
    t.regex(
      summaryOf(stderr),
      /denied +44.1.0.1:80 +\d connections? of service db\ndenied +44.1.0.2:80 +\d connections?\n$/,
    )
  })

  test.serial('a command that its user kills at any moment leaves nothing behind', async (t) => {
    t.timeout(600_000)
    await start()
    const command = (seconds: number) => `midonet run ${web('db')} -- busybox sleep ${seconds}`
    const startMs = performance.now()
    await world.must(`${asUser} ${command(0)}`)
    const stepS = (performance.now() - startMs) / 1000 / 24
    for (let step = 1; step <= 24; step++) {
      // The last steps hit the removal, and the others a job that would not end by itself.
      await world.sh(
        `${asUser} timeout -s KILL ${(step * stepS).toFixed(3)} ${command(step > 18 ? 0 : 600)}`,
      )
      await eventually(t, () => world.must('pgrep -x -r DRS docker || :'), '')
      await eventually(t, () => world.leftovers(), [])
    }
    await eventually(t, () => world.engine.objects('policyList'), [])
    await eventually(t, async () => (await world.engine.status()).problems, [])
  })
}
