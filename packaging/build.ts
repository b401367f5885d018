/**
 * The managed plugin build: `npm run plugin [amd64 | arm64]`. Without an argument it builds both. Given a
 * reference such as `registry.example/midonet:1.2.3`, it builds one plugin for both architectures and pushes
 * it.
 *
 *    build/plugin/            config.json and rootfs/ for the native architecture
 *    build/plugin-<arch>/     the same for the other architecture
 *    build/plugin-<arch>.tar  a reproducible archive of either
 */
import { createHash } from 'node:crypto'
import { copyFileSync, mkdirSync, readFileSync, rmSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import { run, runAsProgram } from './command.ts'
import { fetchEtcd } from './etcd.ts'
import { type BuildOptions, parseWords } from './options.ts'
import { built, project, sourceDate } from './project.ts'
import { makeRootfs } from './rootfs.ts'
import { fetchModules, openSource, workOf } from './source.ts'
import { findTarget, nativeTarget, type Target, targets } from './target.ts'
import { joinPlugins } from './universal.ts'

/** The build output for one architecture. */
export interface BuiltPlugin {
  /** For `docker plugin create NAME <folder>`. */
  readonly folder: string
  readonly archive: string
  readonly archiveSize: number
  /** SHA-256 of the archive, in hexadecimal. */
  readonly digest: string
}

/** Builds the plugin for one architecture below `to`. @throws PackagingError */
export function buildPlugin(
  target: Target,
  to: string = built,
  options: BuildOptions = {},
): BuiltPlugin {
  const folder = join(to, target === nativeTarget() ? 'plugin' : `plugin-${target.name}`)
  fill(folder, target, options)
  return pack(folder, join(to, `plugin-${target.name}.tar`))
}

/** Builds one plugin for all architectures, as a release has it. @throws PackagingError */
export function buildUniversal(options: BuildOptions = {}): BuiltPlugin {
  const part = (name: Target['name']) => {
    const folder = join(workOf(findTarget(name)), 'plugin')
    fill(folder, findTarget(name), { ...options, isRelease: true })
    return folder
  }
  const folder = join(built, 'plugin-universal')
  joinPlugins(folder, { amd64: part('amd64'), arm64: part('arm64') })
  return pack(folder, `${folder}.tar`)
}

function fill(
  folder: string,
  target: Target,
  { isRelease = false, omitsEtcd }: BuildOptions,
): void {
  const etcd = omitsEtcd ? undefined : fetchEtcd(target, isRelease)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const modules = fetchModules(target)
  const source = openSource(target, isRelease)
  makeRootfs(join(folder, 'rootfs'), { target, source, etcd, project, built, modules })
  copyFileSync(join(project, 'plugin.json'), join(folder, 'config.json'))
}

function pack(folder: string, archive: string): BuiltPlugin {
  const seconds = sourceDate()
  for (const path of ['config.json', '.']) utimesSync(join(folder, path), seconds, seconds)
  const owners = ['--owner=0', '--group=0', '--numeric-owner', '--format=gnu', '--sort=name']
  run('tar', ['-C', folder, ...owners, '-cf', archive, 'config.json', 'rootfs'])
  const bytes = readFileSync(archive)
  const digest = createHash('sha256').update(bytes).digest('hex')
  return { folder, archive, archiveSize: bytes.length, digest }
}

function push(reference: string, options: BuildOptions): void {
  run('docker', ['plugin', 'create', reference, buildUniversal(options).folder])
  try {
    console.log(run('docker', ['plugin', 'push', reference]).trim())
  } finally {
    run('docker', ['plugin', 'rm', reference])
  }
}

function main(words: readonly string[]): void {
  const { names, options } = parseWords(words)
  const [first = ''] = names
  if (first.includes('/') && names.length === 1) push(first, options)
  else buildEach(names, options)
}

function buildEach(names: readonly string[], options: BuildOptions): void {
  for (const target of names.length === 0 ? targets : names.map(findTarget)) {
    const { folder, archive, archiveSize, digest } = buildPlugin(target, built, options)
    const size = `${(archiveSize / 1e6).toFixed(1)} MB`
    console.log(`${target.name}: ${folder}\n  ${archive} ${size}\n  sha256 ${digest}`)
  }
}

await runAsProgram(import.meta.url, main)
