/** Seeded random Docker operations, with crashes in between, leak nothing. */
import test from 'ava'
import { isFullSize, seed, soakMs } from '../../effort.ts'
import { Engine, image } from '../../lab/engine.ts'
import { type Random, randomOf } from '../../lab/random.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

/** The least number of operations that must succeed. */
const operations = 40
/** Rounds between two crashes. */
const crashes = isFullSize ? { agent: 12, docker: 20 } : { agent: 7, docker: 10 }
/** Operations under way at one time. */
const width = 4
const names = Array.from({ length: 8 }, (_, at) => `soak${at}`)
const networks = ['red', 'blue', 'hidden', 'theirs']
/** The client sometimes logs a line after an error. Its timestamp must not be read as a timeout of the driver. */
const clientLog = /^time="[^"]+" level=\w+ msg=.*/gm

let engine: Engine

test.before(async () => {
  engine = await Engine.start(
    [],
    isFullSize ? {} : timers({ reconcile: 5_000, grace: 5_000, confirm: 1_000 }),
  )
  const create = ['network', 'create', '--driver', 'midonet']
  const shared = ['-o', 'org.midonet.router=shared']
  await engine.mustDocker(...create, '--subnet', '10.1.0.0/24', ...shared, 'red')
  await engine.mustDocker(...create, '--ipam-driver', 'midonet', ...shared, 'blue')
  await engine.mustDocker(...create, '--subnet', '10.3.0.0/24', '--internal', 'hidden')
  const docker = ['-o', 'org.midonet.gateway=docker']
  await engine.mustDocker(...create, '--subnet', '10.4.0.0/24', ...docker, 'theirs')
})

test.after.always('close the machine', async () => {
  await engine?.close()
})

/** The operations. They are allowed to fail, because a bug in the driver shows as a leak. */
const kinds: readonly ((random: Random, name: string) => string[])[] = [
  ...Array(6).fill(run),
  (_, name) => ['rm', '-f', name],
  (_, name) => ['rm', '-f', name],
  (_, name) => ['stop', '-t', '0', name],
  (_, name) => ['start', name],
  (_, name) => ['restart', '-t', '0', name],
  (_, name) => ['kill', name],
  (random, name) => ['network', 'connect', random.pick(networks) ?? '', name],
  (random, name) => ['network', 'disconnect', '-f', random.pick(networks) ?? '', name],
  (random) => ['network', 'create', '--driver', 'midonet', `extra${random.below(3)}`],
  (random) => ['network', 'rm', `extra${random.below(3)}`],
]

function run(random: Random, name: string): string[] {
  const options = ['--name', name, '--network', random.pick(networks) ?? '']
  if (random.below(3) === 0) options.push('-p', `${8000 + random.below(4)}:80`)
  if (random.below(4) === 0) options.push('-p', '80')
  return ['run', '-d', ...options, image, 'sleep', random.below(5) === 0 ? '0.3' : '100000']
}

interface Report {
  readonly done: boolean
  readonly line: string
}

async function operate(random: Random): Promise<Report> {
  const name = random.pick(names) ?? ''
  const args = random.pick(kinds)?.(random, name) ?? []
  const { code, stderr } = await engine.docker(...args)
  // Docker's forced removal succeeds for a missing object.
  const done = code === 0 && !stderr.includes('No such')
  return { done, line: `docker ${args.join(' ')}: ${code} ${stderr.replace(clientLog, '').trim()}` }
}

async function restartAgent(): Promise<void> {
  await engine.stopAgent('KILL')
  await engine.startAgent()
}

async function restartDocker(): Promise<void> {
  await engine.stopDocker('KILL')
  await engine.startDocker()
}

test(`random operations leak nothing (seed ${seed})`, async (t) => {
  t.timeout(soakMs + 10 * 60_000)
  const before = await engine.leftovers()
  const random = randomOf(seed)
  const reports: Report[] = []
  let done = 0
  const end = performance.now() + soakMs
  const isDue = (round: number) =>
    performance.now() < end || (done < operations && round < operations)
  for (let round = 1; isDue(round); round++) {
    // The seeds are drawn before the operations run, so that a run is reproducible.
    const seeds = Array.from({ length: width }, () => random.below(2 ** 31))
    const results = await Promise.all(seeds.map((each) => operate(randomOf(each))))
    reports.push(...results)
    done += results.filter((result) => result.done).length
    if (round % crashes.agent === 0) await restartAgent()
    if (round % crashes.docker === 0) await restartDocker()
  }
  t.true(done >= operations, `${done} of ${reports.length} operations succeeded`)
  await Promise.all(names.map((name) => engine.docker('rm', '-f', name)))
  // Concurrent callers can create two networks of one name, so they are removed by id.
  const extras = await engine.mustDocker('network', 'ls', '-q', '-f', 'name=extra')
  if (extras !== '') await engine.mustDocker('network', 'rm', ...extras.split('\n'))
  const lines = reports.map(({ line }) => line)
  await eventually(t, () => engine.leftovers(), before, 120_000).catch((error) => {
    t.log(lines.join('\n'), engine.log('node'))
    throw error
  })
  const faults = lines.filter((line) => /remote.*(time|internal|undefined|EINVAL)/is.test(line))
  t.deepEqual(faults, [])
})
