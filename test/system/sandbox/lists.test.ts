/** The list of a running job: its changes, its length and its explanations. */
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { eventually } from '../../wait.ts'
import { asUser, getTls, SandboxWorld } from './world.ts'

let world: SandboxWorld
const start = fixture(async () => {
  world = await SandboxWorld.start()
  await world.addImage('client', '/usr/bin/openssl')
})

test.after.always(() => world?.close())
test.afterEach.always(async (t) => {
  if (!t.passed) t.log(world?.engine.log('node'))
  await world?.sh('docker ps -aq | xargs -r docker rm -f')
})

const sleeper = "client sh -c 'echo ready; sleep 600'"
const reaches = async (job: string, command: string) =>
  (await world.sh(`docker exec ${job} sh -c '${command}'`)).stdout.includes('outside')

test.serial('the printed command allows a denied name for that job alone', async (t) => {
  await start()
  await world.must('echo packages.example.com:80 >list')
  const { output } = await world.launch(`--allow-file list -- ${sleeper}`)
  await world.launch(`--allow-file list -- --name other ${sleeper}`)
  const [, name = ''] = /the job is named (\S+)/.exec(output.stderr) ?? []
  const get = getTls('api.example.com')
  t.false(await reaches(name, get))
  await eventually(t, () => output.stderr, /denied the lookup of api.example.com; .*\n/)
  t.regex(await world.must(`${asUser} ${/run: (.*)/.exec(output.stderr)?.[1]}`), /has 2 entries/)
  t.deepEqual([await reaches(name, get), await reaches('other', get)], [true, false])
  t.regex((await world.sh('midonet policy add other a.example.com')).stderr, /add --job other/)
  t.regex((await world.sh('midonet policy add --job x a.example.com')).stderr, /choose one of/)
  t.is(await world.must('midonet policy ls --json'), '[]')

  await world.engine.stopAgent('KILL')
  await world.engine.startAgent()
  t.true(await reaches(name, get))
  await world.must(`${asUser} midonet policy remove --job ${name} packages.example.com:80`)
  const plain = 'wget -qO- packages.example.com'
  t.deepEqual([await reaches(name, plain), await reaches('other', plain)], [false, true])
  await eventually(t, () => output.stderr, /denied the lookup of packages.example.com/)
})

for (const [entry, client] of [
  ['api.example.com:80', 'wget -qO- api.example.com/stream'],
  ['api.example.com:443', getTls('api.example.com', 'api.example.com', '/stream')],
  ['44.1.0.4:80', 'wget -qO- 44.1.0.4/stream'],
] as const)
  test.serial(`the removal of ${entry} resets both ends of a stream`, async (t) => {
    await start()
    const streams = () => world.must('ip netns exec outside busybox wget -qO- 44.1.0.4/streams')
    const { output } = await world.launch(
      `--allow ${entry} --allow mirror.example.com:80 -- --name reader client sh -c '${client}; echo ended >&2; sleep 600'`,
    )
    await world.must('midonet policy remove --job reader mirror.example.com:80')
    const { length } = output.stdout
    await eventually(t, () => output.stdout.length > length + 5_000, true)
    t.is(await streams(), '1')
    await world.must(`midonet policy remove --job reader ${entry}`)
    await eventually(t, () => output.stderr, /ended/, 5_000)
    await eventually(t, streams, '0', 5_000)
  })

test.serial('a list of 2,000 names allows exactly what its entries allow', async (t) => {
  await start()
  await world.must(`seq -f 'n%g.example.org:443' 998 >long; seq -f 'p%g.example.org:80' 998 >>long
    echo api.example.com:443 mirror.example.com:443 packages.example.com:80 '*.example.net:80' 44.1.0.9:80 >>long`)
  await world.launch(`--allow-file long -- --name long ${sleeper}`)
  for (const [command, isAllowed] of [
    [getTls('api.example.com'), true],
    [getTls('api.example.com', 'api.example.com.'), true],
    [getTls('mirror.example.com'), true],
    [getTls('api.example.com', 'mirror.example.com'), false],
    [getTls('api.example.com', 'other.example.com'), false],
    [getTls('packages.example.com'), false],
    ['wget -qO- 44.1.0.3', false],
    ['wget -qO- telemetry.example.net', true],
    ['wget -qO- packages.example.com', true],
    ['wget -qO- api.example.com', false],
    ['wget -qO- 44.1.0.9', true],
  ] as const)
    t.is(await reaches('long', command), isAllowed, command)
  t.regex(
    await world.must('midonet trace long mirror.example.com:443'),
    /entry "mirror.example.com:443"/,
  )
  t.regex((await world.sh('midonet policy add --job long x.example.org:80')).stderr, /at most 2000/)
  await world.must('midonet policy remove --job long packages.example.com:80')
  t.false(await reaches('long', 'wget -qO- 44.1.0.1'))
  t.deepEqual((await world.engine.status()).problems, [])
  await world.engine.stopAgent()
  t.true(await reaches('long', 'wget -qO- 44.1.0.3'))
  t.false(await reaches('long', 'timeout 1 wget -qO- 44.1.0.4'))
  await world.engine.startAgent()
  t.true(await reaches('long', getTls('44.1.0.4', 'api.example.com')))
})

test.serial('the command says when a list protects or allows less than it seems to', async (t) => {
  await start()
  const proxy = 'http://user:secret@mirror.example.com:80'
  await world.must(`mkdir config; echo '{"proxies":{"default":{"httpsProxy":"${proxy}"}}}' >config/config.json
    busybox timeout 120 busybox httpd -fp 127.0.0.1:11434 >&- 2>&- &`)
  const isProxy = /warning: mirror.example.com:80 is the proxy of/
  for (const [command, message] of [
    [
      'midonet run --allow api.example.com -- busybox true',
      /without a port .* api.example.com:443/,
    ],
    ['midonet run --allow 127.0.0.1:11434 -- busybox true', /never matches/],
    ['midonet run --allow host:11434 -- busybox true', /listens only on the host's loopback/],
    ["DOCKER_CONFIG=config midonet run --allow '*.example.com:80' -- busybox true", isProxy],
    [`midonet run --observe -- -e http_proxy=${proxy} busybox wget -qO- a.test`, isProxy],
    [
      'DOCKER_CONFIG=config midonet run --allow api.example.com:80 -- --name direct busybox true',
      /^no connections/,
    ],
    [
      "midonet run --allow '*.example.com:80' -- busybox sh -c 'wget intranet.example.com; wget example.com'",
      /^denied +example.com .*only the names below.*\ndenied +intranet.example.com:80 .*never opens a private/m,
    ],
  ] as const) {
    const { stderr } = await world.sh(command)
    t.regex(stderr, message)
    t.notRegex(stderr, /secret/)
  }
})
