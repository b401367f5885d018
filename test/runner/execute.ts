/** Runs one job: ava on this machine, in namespaces of its own, or in a guest. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { quote } from 'shlex'
import { built, project } from '../../packaging/project.ts'
import { withoutPackageCommands } from '../system-path.ts'
import { inCpuGroup } from './cpu-group.ts'
import { type Environment, machineVariables } from './environment.ts'
import { type Command, isolated, withoutCertificates } from './isolation.ts'
import { type Job, nameOf } from './job.ts'
import { isUnit } from './plan.ts'
import { type Outcome, readTap } from './tap.ts'

const limits = {
  /** ava ends a job in which no test finishes for this long, unless the test sets its own limit. */
  idle: '10m',
  guestS: 1_800,
  /** A guest needs a whole processor, also beside five other jobs. */
  guestShares: 5,
} as const

/** Runs a job. Its whole output goes to the file `log`. */
export async function execute(job: Job, env: Environment, log: string): Promise<Outcome> {
  const variables = { ...env, ...job.env, BUILD: relative(project, built) }
  mkdirSync(dirname(log), { recursive: true })
  const own = job.isOnline ? machineVariables() : withoutCertificates(machineVariables())
  const inherited: NodeJS.ProcessEnv = { ...own, ...variables }
  const group = { jobName: nameOf(job), shares: job.guest === undefined ? 1 : limits.guestShares }
  const [status] = await inCpuGroup(commandOf(job, variables), group, ([program, args]) => {
    // A file, unlike a pipe, does not keep the job open when a test leaves a process behind.
    const output = openSync(log, 'w')
    const child = spawn(program, args, {
      cwd: project,
      env: { ...inherited, PATH: withoutPackageCommands(inherited.PATH) },
      stdio: ['ignore', output, output],
    })
    closeSync(output)
    return once(child, 'exit')
  })
  return readTap(readFileSync(log, 'utf8'), status, job.match)
}

function commandOf(job: Job, variables: Environment): Command {
  const ava = [
    'node_modules/ava/entrypoints/cli.mjs',
    '--tap',
    '--serial',
    `--timeout=${limits.idle}`,
    ...(job.match ?? []).map((pattern) => `--match=${pattern}`),
    ...pathsOf(job).map((path) => relative(project, path)),
  ]
  const command: Command = [process.execPath, ava]
  if (job.guest === undefined)
    return job.isOnline || job.files.every(isUnit) ? command : isolated(command)
  const { kernel, processors = 1, memoryMb = 2_048 } = job.guest
  const settings = Object.entries(variables).map(([name, value]) => `${name}=${value}`)
  const guest = [
    `--kernel ${kernel} --cpus ${processors} --memory ${memoryMb} --timeout ${limits.guestS}`.split(
      ' ',
    ),
    job.guest.options ?? [],
    ['env', ...settings, process.execPath, ...ava].map(quote),
  ].flat()
  return [process.execPath, [join(built, 'test/vm/run.js'), ...guest]]
}

function pathsOf(job: Job): readonly string[] {
  const paths = job.files.map((file) => join(built, 'test', `${file}.test.js`))
  if (!job.isBundled) return paths
  const bundle = join(built, 'test/bundles', `${nameOf(job)}.test.js`)
  mkdirSync(dirname(bundle), { recursive: true })
  writeFileSync(bundle, paths.map((path) => `import ${JSON.stringify(path)}\n`).join(''))
  return [bundle]
}
