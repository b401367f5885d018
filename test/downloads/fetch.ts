/**
 * The download step: `node fetch.js NAME…` fetches what is missing and prints its progress. Runs share
 * the cache, so `fetchDownloads` starts it under a lock.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, renameSync, statSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { buildPlugin } from '../../packaging/build.ts'
import { run, runAsProgram } from '../../packaging/command.ts'
import { PackagingError } from '../../packaging/error.ts'
import { downloadEtcd } from '../../packaging/etcd.ts'
import { cache, project } from '../../packaging/project.ts'
import { nativeTarget } from '../../packaging/target.ts'
import { fitPlugin, testPluginFolder } from '../lab/docker/built-plugin.ts'
import { type Cached, cachePathOf, type Download, installedRoots, packagesOf } from './catalog.ts'
import { installConda } from './conda.ts'
import { fetchArm64Root, fetchKernel, type Series } from './kernel.ts'
import { installRoot, unpackRoot } from './package-root.ts'
import { installPackages, missingPackages, packageSets } from './packages.ts'

/** The long run follows Debian unstable, so its roots expire. */
const unstableAgeMaxMs = 7 * 24 * 3_600_000

/** Fetches the downloads that are missing. @throws PackagingError */
export function fetchDownloads(names: readonly Download[]): void {
  const missing = [...new Set(names)].filter((name) => !isPresent(name))
  if (missing.length === 0) return
  mkdirSync(cache, { recursive: true })
  const words = [join(cache, 'lock'), process.execPath, fileURLToPath(import.meta.url), ...missing]
  if (spawnSync('flock', words, { stdio: ['ignore', 2, 2] }).status !== 0)
    throw new PackagingError('COMMAND', 'a download failed; the next run continues with it')
}

function isPackageSet(name: Download): name is keyof typeof packageSets {
  return name in packageSets
}

function isPresent(name: Download): boolean {
  if (isPackageSet(name)) return missingPackages(packageSets[name]).length === 0
  if (name === 'plugin') return false
  const found = statSync(cachePathOf(name), { throwIfNoEntry: false })
  if (found === undefined) return false
  return !/-(sid|experimental)$/.test(name) || Date.now() - found.mtimeMs < unstableAgeMaxMs
}

function fetchAll(names: readonly Download[]): void {
  // The other downloads use programs of the packages.
  const ordered = names.toSorted((a, b) => Number(isPackageSet(b)) - Number(isPackageSet(a)))
  for (const [at, name] of ordered.entries()) {
    const startMs = performance.now()
    const action = name === 'plugin' ? 'building' : isPackageSet(name) ? 'installing' : 'fetching'
    process.stdout.write(`[${at + 1}/${ordered.length}] ${action} ${name} ... `)
    // Another run may have fetched it while this one waited for the lock.
    if (!isPresent(name)) fetchOne(name)
    console.log(`${Math.round((performance.now() - startMs) / 1000)} s`)
  }
}

function fetchOne(name: Download): void {
  if (isPackageSet(name)) installPackages(packageSets[name])
  else if (name === 'plugin') fitPlugin(buildPlugin(nativeTarget(), testPluginFolder).folder)
  else fetchIntoCache(name)
}

/** The folder gets its name only when it is complete. */
function fetchIntoCache(name: Cached): void {
  const path = cachePathOf(name)
  const partial = `${path}.partial`
  // An interrupted installation can leave /proc or /dev mounted there.
  const remove = (folder: string) => run('rm', ['-rf', '--one-file-system', folder])
  remove(partial)
  const [kind = '', version = ''] = name.split('-')
  if (kind === 'linux') fetchKernel(partial, version as Series)
  else if (kind === 'arm64') fetchArm64Root(partial, version, packagesOf(name))
  else if (name === 'bundled-etcd') downloadEtcd(partial, nativeTarget())
  else if (kind === 'conda') installConda(partial, packagesOf(name))
  else if (kind === 'plugin') buildReleasedPlugin(partial, version)
  else if (kind in installedRoots) installRoot(partial, version, packagesOf(name))
  else unpackRoot(partial, version, packagesOf(name))
  if (existsSync(path)) remove(path)
  utimesSync(partial, new Date(), new Date())
  renameSync(partial, path)
}

/** Builds the plugin of an earlier commit with that commit's own scripts. */
function buildReleasedPlugin(folder: string, commit: string): void {
  const tree = `${folder}.tree`
  run('rm', ['-rf', tree])
  mkdirSync(tree)
  run('git', ['archive', `--output=${tree}/tree.tar`, commit], {
    cwd: project,
    remedy: 'the upgrade tests need the history; in a shallow clone, run: git fetch --unshallow',
  })
  const script = `tar -xf tree.tar; npm ci --ignore-scripts; npm run plugin -- ${process.arch}`
  run('sh', ['-ec', script], { cwd: tree })
  renameSync(join(tree, 'build/plugin'), folder)
  fitPlugin(folder)
  run('rm', ['-rf', tree])
}

await runAsProgram(import.meta.url, (names) => fetchAll(names as readonly Download[]))
