/** `midonet run` and `midonet policy report` with a real engine. */
import test from 'ava'
import type { RunReport } from '../../../api/report.ts'
import { parseList } from '../../../topology/policy/list.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'
import { attempt, linesOf, SandboxWorld, summaryOf } from './world.ts'

let world: SandboxWorld
const start = fixture(async () => {
  world = await SandboxWorld.start()
})

test.after.always(() => world?.close())
test.afterEach.always((t) => {
  if (!t.passed) t.log(world?.engine.log('node'))
})

const get = (name: string) => `wget -qO- http://${name}/`

test.serial('a job reaches what is allowed, and its report outlives it', async (t) => {
  await start()
  const job = `cat; for n in 1 2 3; do ${get('packages.example.com')}; done
    ${get('telemetry.example.net')} 2>&-; ${attempt('packages.example.com 81')} 2>&-
    grep CapBnd /proc/self/status; exit 7`
  const { code, stdout, stderr } = await world.sh(
    `echo input | midonet run --allow packages.example.com:80 --report r.json -- -i --name first busybox sh -c '${job}'`,
  )
  t.is(code, 7, stderr)
  t.regex(stdout, /^input\n(outside\n){3}CapBnd:\s+00000000a80405fb\n$/)
  t.is(
    summaryOf(stderr),
    'allowed  packages.example.com:80  3 connections (by lookup)\n' +
      'denied   packages.example.com:81  1 connection ' +
      '(its egress entry "packages.example.com:80" has another port or protocol)\n' +
      'denied   telemetry.example.net    2 lookups\n',
  )
  t.deepEqual(await world.leftovers(), [])
  t.false(world.upstream.names.includes('telemetry.example.net'))
  const written: RunReport = JSON.parse(await world.must('cat r.json'))
  t.like(written, { hasDenials: true, isComplete: true })
  const later = await world.sh('midonet policy report first')
  t.is(later.code, 1)
  t.is(
    later.stdout.replace(/^first ran from .*\n/, ''),
    `${summaryOf(stderr)}the record is complete\n`,
  )
})

test.serial('a killed command leaves nothing behind', async (t) => {
  await start()
  const { pid, ended } = await world.launch("-- busybox sh -c 'echo ready; sleep 600'")
  t.is((await world.leftovers()).length, 3)
  await world.must(`kill -KILL ${pid}`)
  await eventually(t, () => world.leftovers(), [])
  await ended
})

if (isLong) {
  test.serial('observe mode prints the options and the list that the job needs', async (t) => {
    await start()
    const job = `busybox sh -c '${get('packages.example.com')}; ${get('mirror.example.com')}; ${get('44.1.0.9')}'`
    const { code, stderr } = await world.sh(`midonet run --observe --save-list used -- ${job}`)
    t.is(code, 0, stderr)
    const entries = ['mirror.example.com:80', 'packages.example.com:80', '44.1.0.9:80']
    t.deepEqual(parseList(await world.must('cat used'), 'egress'), entries)
    const options = stderr.split('to allow what the job used:\n')[1]?.trim()
    const second = await world.sh(`midonet run --fail-on-denied ${options} -- ${job}`)
    t.like(second, { code: 0, stdout: 'outside\n'.repeat(3) })
    t.deepEqual(await world.engine.ask('/policy/observed'), [])
  })

  test.serial('the last packet of a short job is in its report, and fails the job', async (t) => {
    await start()
    const { code, stderr } = await world.sh(
      "midonet run --fail-on-denied -- busybox sh -c 'timeout 0.2 nslookup -type=a x 44.1.0.7 >&-; true'",
    )
    t.is(code, 1, stderr)
    t.regex(stderr, /^denied +44\.1\.0\.7:53\/udp +1 packet$/m)
    t.like(JSON.parse(await world.must('midonet run --report /dev/stdout -- busybox true')), {
      lines: [],
    })
    t.like(await world.sh('midonet run --fail-on-denied -- --name idle busybox true'), {
      code: 0,
      stderr: 'no connections or lookups\n',
    })
  })

  test.serial('each signal reaches the job once', async (t) => {
    await start()
    const job = `trap "echo int" INT; trap "exit 42" TERM; echo ready; while :; do sleep 0.1; done`
    const { pid, ended } = await world.launch(`-- --name signals busybox sh -c '${job}'`)
    await world.must(`kill -INT ${pid}`)
    await eventually(t, () => world.must('docker logs signals'), /int/)
    await world.must(`kill -TERM ${pid}`)
    t.like(await ended, { code: 42, stdout: `${pid}\nready\nint\n` })
  })

  test.serial('a job has the terminal, its size and its Ctrl-C', async (t) => {
    await start()
    const job = `trap "echo int; exit 5" INT; sleep 1; tty; stty size 2>&-; touch /w/ready; while :; do sleep 0.1; done`
    for (const flags of ['-it', '']) {
      await world.must(`rm -f ready; printf %s '${job}' >job.sh`)
      const command = `stty rows 31 cols 99; exec midonet run -- ${flags} -v /run/work:/w busybox sh /w/job.sh`
      const { code, stdout } = await world.sh(
        `{ for n in $(seq 600); do [ -e ready ] && break; sleep 0.1; done; printf '\\003'; sleep 2; } |
          script -qec '${command}' /dev/null`,
      )
      t.is(code, 5, stdout)
      t.is(stdout.match(/int\r/g)?.length, 1, stdout)
      if (flags !== '') t.regex(stdout, /\/dev\/pts\/0\s+31 99/)
    }
  })

  test.serial('mistakes get a reason, start nothing and leave nothing', async (t) => {
    await start()
    await world.must(`ln -sfn /run link; docker volume create -o type=none -o o=bind -o device=/run hidden
      docker context create far --docker host=tcp://127.0.0.1:9 --config /run/work/config 2>&- ||
        DOCKER_CONFIG=/run/work/config docker context create far --docker host=tcp://127.0.0.1:9`)
    const asUser = 'setpriv --reuid 1000 --regid 1000 --clear-groups env HOME=/tmp'
    for (const [command, message] of [
      [
        'midonet run -- --net=host busybox true',
        /--net=host is refused: the job has its own network/,
      ],
      ['midonet run -- -v /run/work/link:/x:ro busybox true', /exposes \/(var\/)?run\/docker.sock/],
      ['midonet run -- -v /run/midonet/agent.sock:/x busybox true', /exposes \/run\/midonet/],
      ['midonet run -- -v hidden:/x busybox true', /--volume=hidden:\/x is refused/],
      [
        'midonet run --allow https://a.example.com -- busybox true',
        /--allow: .*write a.example.com:443/,
      ],
      ['midonet run --allow db:5432 -- busybox true', /--allow: db:5432 names a container/],
      ['midonet run --report /missing/r -- busybox true', /--report: cannot write \/missing\/r/],
      ['midonet run -it busybox', /unknown option '-it'\n.*after --/],
      ['midonet run busybox true', /put -- before/],
      ['midonet run -- --pull never absent true', /No such image/],
      ['DOCKER_HOST=tcp://127.0.0.1:9 midonet run -- busybox true', /engine at tcp:/],
      [
        'DOCKER_CONFIG=/run/work/config DOCKER_CONTEXT=far midonet run -- busybox true',
        /engine at tcp:/,
      ],
      [`${asUser} midonet run -- busybox true`, /permission denied .* join the group/],
      ['midonet run -- -p 3000:3000 busybox true', /write -p 127.0.0.1:HOST_PORT:PORT/],
      ['midonet run --allow localhost:11434 -- busybox true', /cannot reach the host's loopback/],
      ['midonet run --allow ./apt.list -- busybox true', /write --allow-file .\/apt.list/],
      ['midonet run --allow-file absent -- busybox true', /cannot read absent/],
      ['echo Host >l; midonet run --allow-file l -- busybox true', /l: line 1: .* heading/],
      ['midonet run --allow-file l --save-list ./l -- busybox true', /would replace the list l/],
      [
        "echo '!a.example.com' >l; midonet run --allow '*.example.com:443' --allow-file l -- busybox true",
        /the entry \*.example.com:443 allows it/,
      ],
    ] as const) {
      const { code, stderr } = await world.sh(command)
      t.is(code, 125, command)
      t.regex(stderr, message)
      t.deepEqual(await world.leftovers(), [])
    }
    t.like(await world.sh('midonet run -- busybox echo --privileged -v /:/x'), {
      code: 0,
      stdout: '--privileged -v /:/x\n',
    })
    for (const words of ['absent', '', 'first --jsn'])
      t.is((await world.sh(`midonet policy report ${words}`)).code, 2)
  })

  test.serial('a job reaches a published port as the host', async (t) => {
    await start()
    await world.must(`docker network create -d midonet services
      docker run -d --name web --network services -p 8080:80 busybox sh -c 'echo served >/www/index.html; httpd -fh /www'`)
    await eventually(t, async () => (await world.engine.fetch(hostAddress, 8080)).stdout, /served/)
    t.like(
      await world.sh(
        `midonet run --allow host:8080 -- --name client busybox ${get(`${hostAddress}:8080`)}`,
      ),
      {
        stdout: 'served\n',
        stderr: 'allowed  host:8080  1 connection\n',
      },
    )
    await world.must('docker rm -f web; docker network rm services')
  })

  test.serial('a report has the latest run of any container with a policy', async (t) => {
    await start()
    await world.must(`docker network create -d midonet shop
      docker run -d --name db --network shop busybox httpd -f
      docker create --name app --dns 169.254.0.53 --network name=shop,driver-opt=org.midonet.egress=db:80 busybox sleep 600
      docker start app
      docker exec app sh -c 'nc db 80 </dev/null; ${attempt('db 22')}'`)
    t.deepEqual(linesOf(await world.report('app')), [
      'allowed db:80 1 connections',
      'denied db:22 1 connections',
    ])
    await world.must('docker restart -t 0 app')
    const id = await world.must('docker inspect -f "{{.Id}}" app')
    t.regex(
      await world.must(`midonet policy report ${id.slice(0, 12)}`),
      /^app has run since .*\nno connections or lookups\nthe record is complete$/,
    )
    await world.must('docker rm -f app db; docker network rm shop')
  })
}
