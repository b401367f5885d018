/** All jobs. The folders of system tests list theirs in `jobs.ts`; unit tests are found by their names. */

import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { project } from '../../packaging/project.ts'
import { jobs as guest } from '../guest/jobs.ts'
import { jobs as agent } from '../system/agent/jobs.ts'
import { jobs as boot } from '../system/boot/jobs.ts'
import { jobs as clients } from '../system/clients/jobs.ts'
import { jobs as cluster } from '../system/cluster/jobs.ts'
import { jobs as datapath } from '../system/datapath/jobs.ts'
import { jobs as dns } from '../system/dns/jobs.ts'
import { jobs as docker } from '../system/docker/jobs.ts'
import { jobs as etcd } from '../system/etcd/jobs.ts'
import { jobs as gateway } from '../system/gateway/jobs.ts'
import { jobs as hardware } from '../system/hardware/jobs.ts'
import { jobs as install } from '../system/install/jobs.ts'
import { jobs as lockDown } from '../system/lock-down/jobs.ts'
import { jobs as openstack } from '../system/openstack/jobs.ts'
import { jobs as plugin } from '../system/plugin/jobs.ts'
import { jobs as policyDiagnostics } from '../system/policy/diagnostics-jobs.ts'
import { jobs as policy } from '../system/policy/jobs.ts'
import { jobs as suggestions } from '../system/policy/suggest-jobs.ts'
import { jobs as recipes } from '../system/recipes/jobs.ts'
import { jobs as runner } from '../system/runner/jobs.ts'
import { jobs as sandbox } from '../system/sandbox/jobs.ts'
import { jobs as storedLists } from '../system/stored-lists/jobs.ts'
import { jobs as swarm } from '../system/swarm/jobs.ts'
import { jobs as tools } from '../system/tools/jobs.ts'
import { jobOfFind, readFinds } from './finds.ts'
import type { Job } from './job.ts'

/** Every test file, as jobs name it. */
export const testFiles: readonly string[] = readdirSync(join(project, 'test'), {
  recursive: true,
  encoding: 'utf8',
})
  .filter((name) => name.endsWith('.test.ts'))
  .map((name) => name.slice(0, -'.test.ts'.length))
  .sort()

/** Unit tests need neither root nor downloads. */
export function isUnit(file: string): boolean {
  return !/^(system|guest)\//.test(file)
}

export function sourceOf(file: string): string {
  return readFileSync(join(project, 'test', `${file}.test.ts`), 'utf8')
}

/** Whether a file does more in a long run. */
export function hasLongForm(file: string): boolean {
  return /\bisLong\b/.test(sourceOf(file))
}

const imports = new Map<string, readonly string[]>()

/** The files below `test/` that a file imports directly. All paths are relative to `test/`. */
function importsOf(path: string): readonly string[] {
  const known = imports.get(path)
  if (known !== undefined) return known
  const source = readFileSync(join(project, 'test', path), 'utf8')
  const found = [...source.matchAll(/^(?:import|export) (?!type )(?:[^'=(]*from )?'(\.[^']+)'/gm)]
    .map(([, target = '']) => join(dirname(path), target))
    .filter((target) => !target.startsWith('..'))
  imports.set(path, found)
  return found
}

/** A test file and all helpers that it loads, as paths below `test/`. */
export function modulesOf(file: string): ReadonlySet<string> {
  const modules = new Set([`${file}.test.ts`])
  for (const path of modules) for (const target of importsOf(path)) modules.add(target)
  return modules
}

/** The seed and the number of cases come from `effort.ts`, also for fast-check. */
function hasRandomCases(file: string): boolean {
  return modulesOf(file).has('effort.ts')
}

/** These wait for timeouts, which would delay the rest of their folder. */
const waiting = ['topology/etcd-open', 'driver/server']

/** The random cases of these folders take minutes, so `default` runs a tenth of them. */
const sampled = ['driver', 'forwarder', 'simulator', 'topology']

function jobsOfGroup(name: string, files: readonly string[]): readonly Job[] {
  const job: Job = { name: `unit/${name}`, files, shards: ['default'], isBundled: true }
  const short = sampled.includes(name) ? { ...job, env: { RUNS: process.env.RUNS ?? '0.1' } } : job
  // The long forms have their own jobs.
  const random = files.filter((file) => hasRandomCases(file) && !hasLongForm(file))
  if (random.length === 0) return [short]
  // The time limit of a long form would end a property before it has tried all its cases.
  return [short, { ...job, files: random, shards: ['search'], env: { MIDONET_LONG: '0' } }]
}

/** Most unit test files take longer to load than to run, so the files of a folder share a process. */
function unitJobs(): readonly Job[] {
  const units = testFiles.filter(isUnit)
  const groups = new Map<string, string[]>()
  for (const file of units) {
    // In a bundle, a hook would also run for the tests of the other files.
    const hasHooks = /\.(before|after)(Each)?[(.]/.test(sourceOf(file))
    const name = hasHooks || waiting.includes(file) ? file : dirname(file)
    groups.set(name, [...(groups.get(name) ?? []), file])
  }
  return [
    ...[...groups].flatMap(([name, files]) => jobsOfGroup(name, files)),
    ...units
      .filter(hasLongForm)
      .map((file): Job => ({ name: `unit/${file}`, files: [file], shards: ['search'] })),
  ]
}

const declared: readonly Job[] = [
  unitJobs(),
  agent,
  boot,
  clients,
  lockDown,
  cluster,
  datapath,
  dns,
  docker,
  etcd,
  gateway,
  guest,
  hardware,
  install,
  openstack,
  plugin,
  policy,
  recipes,
  runner,
  storedLists,
  sandbox,
  suggestions,
  swarm,
  tools,
  policyDiagnostics,
].flat()

export const plan: readonly Job[] = [
  ...declared,
  ...readFinds().map((find) => jobOfFind(find, declared)),
]
