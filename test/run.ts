/**
 * Runs the checks: `unit` (types are checked by the build before; format, lint, pure tests),
 * nothing (unit and system), `long` (everything, with the soaks), `long NAME…` (those files of it).
 * The last line counts them all.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { basename } from 'node:path'
import { createInterface } from 'node:readline'
import { ensurePackages } from './lab/packages.ts'
import { bundle } from './runner/bundles.ts'
import { type Command, isolated } from './runner/isolation.ts'
import { PassedFiles } from './runner/passed.ts'
import { runSideBySide } from './runner/side-by-side.ts'

interface Count {
  passed: number
  failed: number
}

const [mode = 'all', ...names] = process.argv.slice(2)
if (mode === 'long') process.env.MIDONET_LONG = '1'
if (mode === 'unit') process.env.RUNS ??= '0.1'
const root = new URL('../..', import.meta.url).pathname
const built = new URL('./', import.meta.url).pathname
const total: Count = { passed: 0, failed: 0 }
const passedFiles = mode === 'long' ? new PassedFiles() : undefined

function check(name: string, command: string, args: readonly string[]): void {
  const { status } = spawnSync(command, args, { cwd: root, stdio: 'inherit' })
  console.log(`${status === 0 ? 'ok' : 'not ok'} - ${name}`)
  if (status === 0) total.passed++
  else total.failed++
}

function testFiles(folder: string): string[] {
  if (!existsSync(`${built}${folder}`)) return []
  return readdirSync(`${built}${folder}`, { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.test.js') && existsSync(sourceOf(`${folder}/${name}`)))
    .map((name) => `${built}${folder}/${name}`.slice(root.length))
    .sort()
}

/** What an earlier build has left of a test that is gone has no source. */
function sourceOf(name: string): string {
  return `${root}test/${name.slice(0, -3)}.ts`
}

function hasLongForm(file: string): boolean {
  return readFileSync(`${root}${file}`, 'utf8').includes('process.env.MIDONET_LONG')
}

/** What came of some files: counts, and what was said of each failed test. */
interface Outcome extends Count {
  readonly failures: readonly (readonly string[])[]
}

/** Runs ava on files and counts its TAP lines; shows what took part, and keeps what failed. */
async function ava(
  files: readonly string[],
  options: readonly string[],
  wrap = (command: Command) => command,
): Promise<Outcome> {
  const words = ['node_modules/ava/entrypoints/cli.mjs', '--tap', ...options, ...files]
  const child = spawn(...wrap([process.execPath, words]), {
    cwd: root,
    env: { ...process.env, BUILD: built.slice(root.length).split('/')[0] },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  // Lines of files that run side by side are mixed.
  const label = files.length === 1 ? `[${nameOf(files[0] ?? '')}] ` : ''
  const ended = new Promise<number | null>((resolve) => child.once('close', resolve))
  const failures: string[][] = []
  let failing = false
  let counted = 0
  let passed = 0
  for await (const line of createInterface({ input: child.stdout })) {
    const result = /^(not )?ok \d+ - /.exec(line)
    if (result !== null) {
      counted++
      failing = result[1] !== undefined
      if (failing) failures.push([])
      // What belongs to long runs has not passed.
      else if (!/# SKIP\b/.test(line)) passed++
    }
    // What passed in a guest is no news of what failed there.
    if (failing && !/^# +ok \d+ - /.test(line)) failures.at(-1)?.push(line)
    if (failing || (result === null ? line.startsWith('# ') : mode !== 'unit'))
      console.log(`${label}${line}`)
  }
  const status = await ended
  // A run that died without a failed test (or without any test) has failed all the same.
  if ((status !== 0 && failures.length === 0) || counted === 0)
    failures.push([`ava ended with status ${status} after ${counted} tests of ${files.join(' ')}`])
  return { passed, failed: failures.length, failures }
}

function count({ passed, failed, failures }: Outcome): void {
  total.passed += passed
  total.failed += failed
  for (const lines of failures) reports.push(lines)
}

/** A bundle's tests take turns, lest they make each other late; but then ava runs one file at a time, too. */
async function runBundles(files: readonly string[]): Promise<void> {
  // More than there are processors, since some tests wait.
  const length = Math.min(files.length, 3 * availableParallelism())
  const shares = Array.from({ length }, (_, n) => files.filter((_, at) => at % length === n))
  await Promise.all(shares.map(async (share) => count(await ava(share, ['--serial']))))
}

function nameOf(file: string): string {
  return basename(file, '.test.js')
}

/** Begun first, so that the run does not end with one of them alone. */
const longest = [
  'ovs',
  'swarm-churn',
  'soak',
  'openstack-tempest',
  'openstack-api',
  'openstack',
  'complaints',
  'engines',
  'hosts-fault',
  'etcd-releases',
  'swarm-fault',
]
/** They ask registries all along, and make no namespace with a name. */
const downloaders = ['ovs', 'package']
/** One measures how soon hosts settle; a whole guest is two threads among the hundreds of the others. */
const niceness: Readonly<Record<string, number>> = { 'hosts-fault': -18, ovs: -5 }
/** In a long run it allows them a second only, and would starve the others for a quarter of an hour. */
const runsAlone = (file: string) => mode === 'long' && nameOf(file) === 'hosts-fault'
/** How long files may have taken that are run again, together: the time of it all is bounded. */
const repeatableS = 600

interface FileOutcome extends Outcome {
  readonly file: string
  readonly tookS: number
}

async function runFile(file: string): Promise<FileOutcome> {
  const passed = passedFiles?.countOf([file])
  if (passed !== undefined) {
    console.log(`# ${file} has passed before`)
    return { passed, failed: 0, failures: [], file, tookS: 0 }
  }
  const startMs = performance.now()
  const wrap = ([program, args]: Command): Command => {
    const command: Command = ['nice', ['-n', String(niceness[nameOf(file)] ?? 0), program, ...args]]
    return downloaders.includes(nameOf(file)) ? command : isolated(command)
  }
  const outcome = await ava([file], ['--serial', '--timeout=30m'], wrap)
  const tookS = Math.round((performance.now() - startMs) / 1000)
  console.log(`# ${file} took ${tookS} s`)
  passedFiles?.note([file], outcome.failed === 0 ? outcome.passed : 'failed')
  return { ...outcome, file, tookS }
}

/**
 * The files of real systems. On a machine that stalls, one of a thousand waits ends too early: what
 * fails is run once more, alone, which the report tells. Long runs look for just that and repeat nothing.
 */
async function runSystems(files: readonly string[]): Promise<void> {
  const rank = (file: string) => longest.toReversed().indexOf(nameOf(file))
  const outcomes: FileOutcome[] = []
  const jobs = files
    .filter((file) => !runsAlone(file))
    .toSorted((a, b) => rank(b) - rank(a))
    .map((file) => async () => void outcomes.push(await runFile(file)))
  // Soaks seldom wait: more of them at once only make each other late.
  const jobsMax = mode === 'long' ? availableParallelism() + 1 : undefined
  await runSideBySide(jobs, Number(process.env.JOBS) || jobsMax)
  for (const file of files.filter(runsAlone)) outcomes.push(await runFile(file))
  let leftS = mode === 'long' ? 0 : repeatableS
  for (const first of outcomes) {
    const isRepeated = first.failed > 0 && first.tookS < leftS
    if (isRepeated) leftS -= first.tookS
    count(isRepeated ? await runAgain(first) : first)
  }
}

async function runAgain({ file, failures }: FileOutcome): Promise<Outcome> {
  console.log(`# ${file} once more`)
  const second = await runFile(file)
  if (second.failed === 0)
    for (const lines of failures)
      reports.push(lines.map((line) => `# the first run of ${file}: ${line}`))
  return second
}

/** What failed, to be read at the end. */
const reports: (readonly string[])[] = []
const folders = [
  ...['packet', 'text', 'topology', 'datapath', 'forwarder', 'simulator'],
  ...['api', 'driver', 'gateway', 'agent', 'cli', 'compat'],
]
const units = [...folders.flatMap(testFiles), ...testFiles('tidy')]
// A long run's properties take minutes each: they run beside the systems.
const soaks = mode === 'long' ? units.filter(hasLongForm) : []
const systems = [...testFiles('system'), ...soaks]
const unknown = names.filter((name) => !systems.map(nameOf).includes(name))
if (unknown.length > 0) throw new Error(`test/system has no ${unknown.join(', ')}`)
if (names.length === 0) {
  check('format and lint', 'node_modules/.bin/biome', [
    'ci',
    '--colors=off',
    '--error-on-warnings',
    '.',
  ])
  const quick = units.filter((file) => !soaks.includes(file))
  if (mode === 'unit') await runBundles(bundle(quick))
  else count(await ava(quick, []))
}
if (mode !== 'unit') {
  ensurePackages()
  await runSystems(systems.filter((file) => names.length === 0 || names.includes(nameOf(file))))
}
for (const lines of reports) console.log(excerpt(lines).join('\n'))
const line = `${total.passed} passed, ${total.failed} failed`
writeFileSync(`${root}build/test-count`, `${line}\n`)
console.log(line)
process.exitCode = total.failed === 0 ? 0 : 1

/** Of a long report its beginning and its end. */
function excerpt(lines: readonly string[]): readonly string[] {
  return lines.length <= 120 ? lines : [...lines.slice(0, 40), '[…]', ...lines.slice(-80)]
}
