/** The runner reports success only for a complete run, and the plan leaves no test out. */

import { spawnSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { built, project } from '../../packaging/project.ts'
import { namesOf } from './batch.ts'
import { durationsOf } from './durations.ts'
import { effortOf } from './environment.ts'
import { execute } from './execute.ts'
import { gateShards, nameOf, type Shard, shards } from './job.ts'
import { hasLongForm, isUnit, modulesOf, plan, sourceOf, testFiles } from './plan.ts'
import { longShards, readRequest, requirementsOf, wholeShard } from './request.ts'
import { runSideBySide } from './side-by-side.ts'
import { readTap } from './tap.ts'

/** Runs real ava on a file with the given tests. */
function outcomeOf(tests: string, patterns: readonly string[] = []) {
  const file = join(built, `test/samples/${process.pid}.test.js`)
  mkdirSync(join(file, '..'), { recursive: true })
  writeFileSync(file, `import test from 'ava'\n${tests}`)
  const words = ['node_modules/ava/entrypoints/cli.mjs', '--tap', '--serial', file]
  const { stdout, status } = spawnSync(
    process.execPath,
    [...words, ...patterns.map((pattern) => `--match=${pattern}`)],
    { cwd: project, encoding: 'utf8' },
  )
  return readTap(stdout, status, patterns)
}

const good = "test('good (one)', (t) => t.is(1, 1))\n"

test('failed and skipped tests are both failures', (t) => {
  const { passed, failures } = outcomeOf(
    `${good}test('bad', (t) => t.is(1, 2))\ntest.skip('left out', () => {})`,
  )
  t.deepEqual(passed, ['good (one)'])
  t.deepEqual(failures.map((failure) => failure.split('\n')[0]?.replace(/ \d+ /, ' ')).sort(), [
    'a test must not be skipped: left out # SKIP',
    'not ok - bad',
  ])
})

test('a job does not find the commands of npm packages', async (t) => {
  const name = `samples/path-${process.pid}`
  const file = join(built, 'test', `${name}.test.js`)
  mkdirSync(join(file, '..'), { recursive: true })
  writeFileSync(file, "import test from 'ava'\ntest(process.env.PATH, (t) => t.pass())")
  const { passed } = await execute(
    { files: [name], shards: [], isOnline: true },
    { PATH: `${join(project, 'node_modules/.bin')}:/usr/sbin:/usr/bin` },
    `${file}.log`,
  )
  t.deepEqual(passed, ['/usr/sbin:/usr/bin'])
})

test('a pattern that selects no test is a failure', (t) => {
  t.deepEqual(outcomeOf(good, ['good (*', 'renamed*']), {
    passed: ['good (one)'],
    failures: ['no test matches "renamed*"'],
  })
})

test('a run without tests, without its summary or with a bad status is a failure', (t) => {
  t.deepEqual(readTap('ok 1 - one\n1..1\n', 0), { passed: ['one'], failures: [] })
  for (const [output, status] of [
    ['1..0\n', 0],
    ['ok 1 - one\n', 0],
    ['ok 1 - one\n1..2\n', 0],
    ['ok 1 - one\n1..1\n', 1],
    ['ok 1 - one\n1..1\n', null],
  ] as const)
    t.is(readTap(output, status).failures.length, 1, output)
})

test('every test file is in a job, and every job has its files', (t) => {
  t.deepEqual([...new Set(plan.flatMap(({ files }) => files))].sort(), [...testFiles])
})

test('every test file runs without a title filter in some job', (t) => {
  const whole = plan.filter(({ match }) => match === undefined).flatMap(({ files }) => files)
  t.deepEqual(
    testFiles.filter((file) => !whole.includes(file)),
    [],
  )
})

/** The files that only `optional` runs: upstream suites, and repeats in another environment, such as a datapath or a kernel. */
const outsideGate = [
  ...[
    'balance',
    'balance6',
    'group',
    'isolation',
    'l2',
    'policy',
    'scale',
    'service',
    'six',
    'vtep',
  ].map((subject) => `guest/${subject}-ovs`),
  'system/cluster/encrypt',
  'system/cluster/failover-encrypted',
  'system/cluster/sequences',
  ...['policy', 'service', 'six'].map((subject) => `system/datapath/${subject}`),
  'system/hardware/gvisor',
  'system/hardware/host',
  'system/install/first-hour',
  'system/install/lintian',
  'system/openstack/openstack-api',
  'system/openstack/openstack-tempest',
]

test('the gate runs every file except the listed repeats, and the long form of each system test', (t) => {
  const filesOf = (some: readonly Shard[]) =>
    some.flatMap((shard) => wholeShard(shard).jobs).flatMap(({ files }) => files)
  const inGate = filesOf(gateShards)
  t.deepEqual(
    testFiles.filter((file) => !inGate.includes(file)),
    outsideGate,
  )
  const long = filesOf(gateShards.filter((shard) => effortOf(shard).MIDONET_LONG === '1'))
  t.deepEqual(
    testFiles.filter((file) => !isUnit(file) && hasLongForm(file) && !long.includes(file)),
    [],
  )
})

test('every file with a full size runs at that size in some job', (t) => {
  const full = [...wholeShard('optional').jobs, ...wholeShard('search').jobs]
    .filter(({ match }) => match === undefined)
    .flatMap(({ files }) => files)
  const others = testFiles.filter((file) => !file.startsWith('runner/') && !full.includes(file))
  t.deepEqual(
    others.filter((file) => /\bisFullSize\b/.test(sourceOf(file))),
    [],
  )
})

test('durations.json has exactly the jobs of the plan', (t) => {
  t.deepEqual(Object.keys(JSON.parse(textOf('runner/durations.json'))), [...shards])
  for (const shard of shards)
    t.deepEqual(
      Object.keys(durationsOf(shard)).sort(),
      namesOf(wholeShard(shard)).toSorted(),
      shard,
    )
})

test('each shard has jobs, with distinct names', (t) => {
  for (const shard of shards) {
    const names = plan.filter((job) => job.shards.includes(shard)).map(nameOf)
    t.true(names.length > 0, shard)
    t.deepEqual(names, [...new Set(names)])
  }
})

test('the default shard does not depend on Debian unstable', (t) => {
  const needs = plan
    .filter((job) => job.shards.includes('default'))
    .flatMap((job) => job.needs ?? [])
  t.deepEqual(
    needs.filter((name) => name.endsWith('-sid')),
    [],
  )
})

test('no test passes unconditionally or is skipped', (t) => {
  const banned = /\bt\.pass\(|\btest(\.serial)?\.(skip|only|todo|failing)\b/
  const others = testFiles.filter((file) => file !== 'runner/runner')
  t.deepEqual(
    others.filter((file) => banned.test(sourceOf(file))),
    [],
  )
})

const textOf = (path: string) => readFileSync(join(project, 'test', path), 'utf8')

test('the helpers of a test file are found at any depth', (t) => {
  const modules = modulesOf('forwarder/nat-property')
  for (const path of ['forwarder/nat-world.ts', 'forwarder/lossy-network.ts', 'lab/random.ts'])
    t.true(modules.has(path), path)
})

test('the search runs every unit test with random cases, at full size and with its seed', (t) => {
  const seeded = plan
    .filter((job) => job.shards.includes('search') && job.match === undefined)
    .filter(({ env = {} }) => env.SEED === undefined && env.RUNS === undefined)
    .flatMap(({ files }) => files)
  const isRandom = (file: string) =>
    [...modulesOf(file)].some((path) => /\bfc\.|\brandomOf\(|\bscaled\(/.test(textOf(path)))
  const random = testFiles.filter(
    (file) => isUnit(file) && !file.startsWith('runner/') && isRandom(file),
  )
  t.true(random.includes('topology/serializability'))
  t.deepEqual(
    random.filter((file) => !seeded.includes(file)),
    [],
  )
})

test('each job that lasts as long as a soak reserves processors', (t) => {
  const seconds = durationsOf('search')
  const long = wholeShard('search').jobs.filter((job) => (seconds[nameOf(job)] ?? 0) >= 600)
  t.true(long.map(nameOf).includes('soak'))
  t.deepEqual(long.filter((job) => job.processors === undefined).map(nameOf), [])
})

/** The constructs that bypass the seed of the run, each with a sample and the files that may use it. */
const unseeded: readonly (readonly [pattern: RegExp, sample: string, ...allowed: string[]])[] = [
  [/['"]fast-check['"]/, "import fc from 'fast-check'", 'fast-check.ts'],
  [/\bconfigureGlobal\(/, 'fc.configureGlobal({})', 'fast-check.ts'],
  [/\benv\.SEED\b/, 'process.env.SEED', 'effort.ts'],
  [/\bMath\.random\b/, 'Math.random()'],
  [/[sS]eed(:| =) -?\d/, 'fc.assert(property, { seed: 1 })'],
  [/\brandomOf\(-?\d/, 'randomOf(1)'],
  // A private generator multiplies its state.
  [/\bMath\.imul\(/, 'Math.imul(state, 1_664_525)', 'lab/random.ts'],
  // A free port and the payload of an echo are not test cases.
  [
    /\b(randomInt|randomBytes|randomFill(Sync)?|getRandomValues)\(/,
    'randomInt(10)',
    'driver/free-port.ts',
    'lab/traffic/sockets.ts',
  ],
]

test('no test or helper has a constant seed or another source of random cases', (t) => {
  const paths = readdirSync(join(project, 'test'), { recursive: true, encoding: 'utf8' }).filter(
    // Benchmarks must repeat the same work, and the runner draws the seed.
    (path) => path.endsWith('.ts') && !/^(bench\/|runner\/|run\.ts$)/.test(path),
  )
  const found = paths.flatMap((path) => {
    const text = textOf(path)
    return unseeded
      .filter(([pattern, , ...allowed]) => !allowed.includes(path) && pattern.test(text))
      .map(([pattern]) => `${path}: ${pattern.exec(text)?.[0]}`)
  })
  t.deepEqual(found, [])
  for (const [pattern, sample] of unseeded) t.regex(sample, pattern)
})

test('CONTRIBUTING.md names every shard', (t) => {
  const text = readFileSync(join(project, 'CONTRIBUTING.md'), 'utf8')
  t.deepEqual(
    longShards.filter((shard) => !text.includes(`\`${shard}\``)),
    [],
  )
})

const idsOf = (...words: string[]) =>
  requirementsOf(readRequest(words, {}).batches).map(({ id }) => id)

test('a name selects the job of the gate, unless it names another shard or the gate has none', (t) => {
  t.deepEqual(idsOf('long', 'reboot'), ['faults/reboot'])
  t.deepEqual(idsOf('long', 'optional/reboot'), ['optional/reboot'])
  t.deepEqual(idsOf('long', 'gvisor'), ['optional/gvisor@linux-6.1'])
  t.deepEqual(idsOf('long', 'search/unit/packet'), ['search/unit/packet'])
  t.deepEqual(idsOf('gate', 'bgp', 'mypy'), ['default/mypy', 'default/bgp', 'faults/bgp'])
  t.deepEqual(idsOf('default', 'observe'), ['default/docker'])
  const shardsOf = (...words: string[]) => readRequest(words, {}).batches.map(({ shard }) => shard)
  t.deepEqual(shardsOf('gate'), [...gateShards])
  t.deepEqual(shardsOf('long'), gateShards.slice(1))
  t.deepEqual(shardsOf('long', 'optional'), ['optional'])
  t.deepEqual(shardsOf('search'), ['search'])
})

test('a wrong command line gets an error with a remedy', (t) => {
  for (const [words, message] of [
    ['long fault', /no shard or job "fault"/],
    ['long faults/', /no shard or job "faults\/"/],
    ['gate gvisor', /no shard or job "gvisor"/],
    ['gate cni --match=one*', /no option --match/],
    ['gate --again', /--again needs the shards or jobs/],
    ['gate --check faults', /covers all jobs/],
    ['gate --check --restart', /exclude each other/],
    ['search --minutes=soon', /not a positive number/],
    ['search --minutes=0', /not a positive number/],
    ['toString', /^usage/],
  ] as const)
    t.throws(() => idsOf(...words.split(' ')), { message })
  for (const mode of ['gate', 'search'])
    t.throws(() => readRequest([mode], { RUNS: '0.1' }), { message: /RUNS changes.*unset it/ })
})

test('every option or variable that changes a job prevents its record', (t) => {
  t.is(readRequest(['long', 'history'], { JOBS: '1', EDITOR: 'vi' }).deviation, undefined)
  for (const name of ['SEED', 'RUNS', 'SOAK_SECONDS', 'HISTORY', 'ROUND_TRIPS', 'MIDONET_FRR_ROOT'])
    t.like(readRequest(['long', 'history'], { [name]: '1' }), {
      deviation: `${name} is set`,
      env: { [name]: '1' },
    })
  for (const words of ['default cni --match=one*', 'default cni --alone', 'unit'])
    t.truthy(readRequest(words.split(' '), {}).deviation, words)
})

test('guests never share a processor, and other tasks pass a guest that must wait', async (t) => {
  const all = availableParallelism()
  const events: string[] = []
  const task = (name: string, reserved: number) => ({
    reserved,
    async run() {
      events.push(`start ${name}`)
      await setImmediate()
      events.push(`end ${name}`)
    },
  })
  await runSideBySide([task('first', all), task('second', 1), task('plain', 0)], 3)
  t.deepEqual(events.slice(0, 3), ['start first', 'start plain', 'end first'])
  t.true(events.includes('end second'))
})
