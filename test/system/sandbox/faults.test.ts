/** Jobs and reports under floods, restarts and load. */
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { eventually } from '../../wait.ts'
import { attempt, linesOf, SandboxWorld } from './world.ts'

let world: SandboxWorld
const start = fixture(async () => {
  world = await SandboxWorld.start()
})

test.after.always(() => world?.close())
test.afterEach.always(async (t) => {
  if (t.passed) return
  t.log(world?.engine.log('node'))
  // The jobs of a failed test must not fail the next one.
  await world?.sh('touch stop; docker ps -aq | xargs -r docker rm -f')
})

const get = 'wget -qO- http://packages.example.com/'
const sleeper = "busybox sh -c 'echo ready; sleep 600'"

/** Sends datagrams to ever new destinations, and queries for ever new names, until a file appears or for a minute. */
const flood = `
import os, socket, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
n, end = 0, time.time() + 60
while time.time() < end and not os.path.exists("/run/work/stop"):
    for _ in range(1000):
        n += 1
        s.sendto(b"x", ("44.1.%d.%d" % (1 + n // 250 % 250, 1 + n % 250), 1000 + n // 62500))
        if n % 100 == 0:
            s.sendto(b"\\0\\1\\1\\0\\0\\1" + bytes(6) + b"\\x08%08d\\4test\\0\\0\\1\\0\\1" % n, ("169.254.0.53", 53))
    if n == 50000: open("/run/work/flooding", "w").close()
print(n)`

test.serial("another container's flood leaves a report complete and exact", async (t) => {
  await start()
  const noisy = await world.launch(`--allow 44.1.128.0/17 -- --name noisy ${sleeper}`)
  const pid = await world.engine.pidOf('noisy')
  const flooding = world.engine.run('nsenter', '-t', pid, '-n', 'python3', '-c', flood)
  await eventually(t, () => world.must('ls'), /flooding/)
  const job = `for n in 1 2 3 4 5; do ${get}; wget -qO- http://44.1.0.1$n/; done
    ${attempt('44.1.0.3 443')}; wget -qO- http://telemetry.example.net/; true`
  const result = await world.sh(
    `midonet run --allow packages.example.com:80 --allow 44.1.0.8/29:80 -- --name quiet busybox sh -c '${job}'`,
  )
  t.like(result, { code: 0, stdout: 'outside\n'.repeat(10) }, result.stderr)
  const [quiet, loud] = [await world.report('quiet'), await world.report('noisy')]
  await world.must('touch stop')
  t.log(`the flood had ${(await flooding).stdout.trim()} datagrams`)
  t.log('the notes of the report:', quiet.notes)
  // A resolver repeats its query if the flood delays the answer.
  const lines = linesOf(quiet).map((line) => line.replace(/\d+ lookups/, 'lookups'))
  t.deepEqual(lines, [
    ...[1, 2, 3, 4, 5].map((n) => `allowed 44.1.0.1${n}:80 1 connections`),
    'allowed packages.example.com:80 5 connections',
    'denied 44.1.0.3:443 1 connections',
    'denied telemetry.example.net lookups',
  ])
  t.deepEqual(quiet.notes, [])
  t.deepEqual(loud.notes.map(({ code }) => code).sort(), ['overload', 'too-many'])
  t.true(loud.lines.length < 800)
  await world.must('docker kill noisy')
  t.regex((await noisy.ended).stderr, /denied +other destinations .*the record is incomplete/s)
})

test.serial('a job survives restarts of the agent, and reports say what they lack', async (t) => {
  await start()
  const { engine } = world
  await world.must(`midonet run --allow packages.example.com:80 -- --name before busybox ${get}`)
  const script = `${get}; echo ready; until [ -e /tmp/end ]; do sleep 0.1; done; ${get}`
  const job = await world.launch(
    `--fail-on-denied --allow packages.example.com:80 -- --name during busybox sh -c '${script}'`,
  )
  const killed = await world.launch(`-- --name killed ${sleeper}`)
  const earlier = await world.report('before')
  await engine.stopAgent()
  t.regex((await world.sh('midonet run -- busybox true')).stderr, /the agent is not running/)
  await world.must(`kill -KILL ${killed.pid}`)
  await engine.startAgent()
  await killed.ended
  await engine.stopAgent('KILL')
  await engine.startAgent()
  t.deepEqual(await world.report('before'), earlier)
  t.true(earlier.isComplete)
  await world.must('docker exec during touch /tmp/end')
  t.like(await job.ended, {
    code: 3,
    stderr:
      'allowed  packages.example.com:80  2 connections (by lookup)\n' +
      'the record is incomplete: the agent was not running during a part of the run\n',
  })
  await eventually(t, () => world.leftovers(), [])
})

test.serial('the agent removes nothing but the job', async (t) => {
  await start()
  const { pid, ended } = await world.launch(`-- --name origin ${sleeper}`)
  const network = await world.must(
    'docker network ls --filter label=midonet.job --format "{{.Name}}"',
  )
  await world.must(`docker commit origin copy
    docker run -d --name heir --network none copy sleep 600
    docker run -d --name guest --network ${network} --dns 169.254.0.53 busybox sleep 600
    docker network create -d midonet midonet-job-0123456789ab
    kill -KILL ${pid}`)
  await ended
  const problems = async () => JSON.stringify((await world.engine.status()).problems)
  await eventually(t, problems, /ended job .* cannot be removed/)
  await world.must(`docker network disconnect ${network} guest`)
  await eventually(t, () => world.leftovers(), ['/heir'])
  t.is(await world.must('docker ps --format "{{.Names}}" | sort'), 'guest\nheir')
  await world.must('docker rm -f guest heir; docker network rm midonet-job-0123456789ab')
  await eventually(t, problems, '[]')
})

test.serial("a job's subnet avoids what the job, the host and Docker use", async (t) => {
  await start()
  const addressOf = (options: string) => world.must(`midonet run ${options} -- busybox hostname -i`)
  t.regex(await addressOf(''), /^172\.16\./)
  t.regex(await addressOf('--allow 172.16.0.0/12'), /^10\.255\./)
  await world.must(`ip route add 10.0.0.0/8 via 192.0.2.2
    docker network create -d midonet --subnet 172.16.0.0/16 --internal wide`)
  t.regex(await addressOf(''), /^198\.19\./)
  await world.must('ip route del 10.0.0.0/8; docker network rm wide')
})

test.serial('50 jobs run at once, each with its own service and report', async (t) => {
  t.timeout(600_000)
  await start()
  const count = 50
  // Each job waits on a pipe until all have started.
  const job = (n: number) =>
    `touch /w/up/${n}; cat /w/gate/${n}; wget -qO- http://44.1.1.${n}/ http://web/hostname`
  await world.must(`mkdir up gate out; for n in $(seq ${count}); do mkfifo gate/$n; done`)
  const script = Array.from(
    { length: count },
    (_, at) =>
      `(midonet run --fail-on-denied --allow 44.1.1.0/24:80 --service 'web=-h web${at + 1} busybox httpd -fh /etc' ` +
      `-- --name job${at + 1} -v /run/work:/w busybox sh -c '${job(at + 1)}'; ` +
      `echo status $?) >out/${at + 1} 2>&1 &`,
  ).join('\n')
  world.engine.spawn('sh', '-c', `PATH=/run/bin:$PATH; cd /run/work\n${script}\nwait`)
  await eventually(
    t,
    () => world.must('grep -hv "waiting for" out/* 2>&- || :; ls up | wc -l'),
    String(count),
    300_000,
  )
  await world.must('for gate in gate/*; do : >$gate; done')
  await eventually(t, () => world.must('cat out/* | grep -c status || :'), String(count), 300_000)
  for (let n = 1; n <= count; n++)
    t.is(
      await world.must(`grep -v "waiting for" out/${n} | tr -s ' '`),
      `outside\nweb${n}\nallowed 44.1.1.${n}:80 1 connection\nallowed web:80 1 connection\nstatus 0`,
    )
  t.deepEqual(await world.leftovers(), [])
  const counts = async () =>
    Object.entries(await world.engine.leftovers()).filter(([, count]) => count > 0)
  t.log(await counts(), (await world.engine.status()).repairs)
  await eventually(t, counts, [], 120_000)
})

test.serial('a restart of Docker and a reboot leave nothing behind', async (t) => {
  await start()
  const { engine } = world
  const first = await world.launch(`-- ${sleeper}`)
  await engine.stopDocker('KILL')
  t.regex((await first.ended).stderr, /the agent will remove the job later/)
  await engine.startDocker()
  await eventually(t, () => world.leftovers(), [])
  await world.launch(`-- --name rebooted ${sleeper}`)
  await eventually(t, () => world.must('grep -l rebooted /var/lib/midonet/reports/* | wc -l'), '1')
  await engine.reboot()
  await world.install()
  await engine.startAgent()
  await engine.startDocker()
  await eventually(t, () => world.leftovers(), [])
  await eventually(t, async () => (await engine.objects('network')).length, 0)
  t.like(await world.report('rebooted'), { isComplete: false, notes: [{ code: 'agent-down' }] })
})
