/**
 * The plugin's root filesystem: Node, the agent with its packages, the commands that the agent runs
 * (nft, iptables, etcd), and the libraries of all these. No shell, no package manager, no setuid program.
 */

import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import {
  documents,
  npmComponents,
  putDebianNotices,
  putNode,
  writeComponents,
} from './components.ts'
import { isElf, readElf } from './elf.ts'
import { PackagingError } from './error.ts'
import { putEtcd } from './etcd.ts'
import type { Source } from './source.ts'
import type { Target } from './target.ts'
import { copyFile, copyTree, filesBelow, findIn, normalize } from './tree.ts'

/** The inputs of a root filesystem. */
export interface RootfsSettings {
  readonly target: Target
  readonly source: Source
  /** The folder of `fetchEtcd`, or undefined for a plugin without etcd. */
  readonly etcd: string | undefined
  /** The working tree, with package.json and its lock. */
  readonly project: string
  /** The folder with the compiled agent. */
  readonly built: string
  /** The folder with the production packages for the target. */
  readonly modules: string
}

const home = 'opt/midonet'

/** Programs, each with the names of its links. */
const programs: Readonly<Record<string, readonly string[]>> = {
  'usr/sbin/nft': [],
  'usr/sbin/xtables-nft-multi': ['iptables', 'ip6tables'],
  'usr/sbin/xtables-legacy-multi': ['iptables-legacy', 'ip6tables-legacy'],
}

/** Mount points for plugin.json and Docker. */
const folders = ['dev', 'etc', 'host', 'proc', 'run/docker/plugins', 'sys', 'tmp', 'var/lib']

/** Replaces the folder `to` with a new root filesystem. @throws PackagingError */
export function makeRootfs(to: string, settings: RootfsSettings): void {
  rmSync(to, { recursive: true, force: true })
  for (const folder of folders) mkdirSync(join(to, folder), { recursive: true })
  for (const name of ['bin', 'sbin', 'lib', 'lib64']) {
    mkdirSync(join(to, 'usr', name), { recursive: true })
    symlinkSync(`usr/${name}`, join(to, name))
  }
  symlinkSync('../run', join(to, 'var/run'))
  writeFileSync(join(to, 'etc/nsswitch.conf'), 'hosts: files dns\n')
  writeFileSync(join(to, 'etc/passwd'), 'root:x:0:0:root:/:/usr/sbin/nologin\n')
  putPrograms(to, settings)
  putAgent(join(to, home), settings)
  const { source, etcd, target } = settings
  const components = [
    putNode(source.node, to, 'usr/bin/node'),
    ...npmComponents(to, home),
    ...(etcd === undefined ? [] : putEtcd(etcd, { root: to, home, documents }, target)),
  ]
  copyFile(join(settings.project, 'packaging/host-command'), join(to, home, 'host-command'))
  putLibraries(to, settings)
  writeComponents(to, target, [...components, ...putDebianNotices(to, source)])
  normalize(to, (path) => isProgram(path))
}

/** Returns whether a file of the root filesystem must be executable. */
export function isProgram(path: string): boolean {
  return /^usr\/s?bin\/|\/libexec\/|\/ld-linux[^/]*$/.test(path) || path.endsWith('/cli.js')
}

function putPrograms(to: string, { source }: RootfsSettings): void {
  for (const [path, names] of Object.entries(programs)) {
    copyFile(require(source.root, path), join(to, path))
    for (const name of names) symlinkSync(basename(path), join(to, dirname(path), name))
  }
  symlinkSync(`/${home}/build/cli.js`, join(to, 'usr/bin/midonet'))
}

function require(root: string, path: string): string {
  const found = findIn(root, path)
  if (found !== undefined) return found
  throw new PackagingError(
    'MISSING',
    `/${path} is missing; remove ${dirname(root)} and build again`,
  )
}

/** Copies the agent, its console and its packages into the folder `agent`. */
export function putAgent(
  agent: string,
  { project, built, modules, target }: Omit<RootfsSettings, 'source' | 'etcd'>,
): void {
  const { name, version, license } = JSON.parse(readFileSync(join(project, 'package.json'), 'utf8'))
  const about = { name, version, license, type: 'module' }
  mkdirSync(agent, { recursive: true })
  writeFileSync(join(agent, 'package.json'), `${JSON.stringify(about, undefined, 2)}\n`)
  copyFile(join(project, 'LICENSE'), join(agent, 'LICENSE'))
  copyTree(join(built, 'bundle'), join(agent, 'build'), () => true)
  copyTree(join(built, 'console'), join(agent, 'build/console'), () => true)
  const cli = readFileSync(join(built, 'bundle/cli.js'), 'utf8')
  writeFileSync(join(agent, 'build/cli.js'), cli.replace(/^#!.*/, '#!/usr/bin/node'))
  copyTree(modules, join(agent, 'node_modules'), (path) => isUsed(path, target))
}

/** Returns false for the sources, types, documents and foreign binaries in npm packages. */
function isUsed(path: string, { node }: Target): boolean {
  if (/(^|\/)\./.test(path) || /^koffi\/(vendor|doc)\//.test(path)) return false
  if (/(^|\/)(test|tests|docs?|examples?|benchmarks?)\//.test(path)) return false
  if (path.endsWith('.node')) return isPrebuiltFor(path, node)
  return /\.(js|cjs|mjs|json)$/.test(path) || /(^|\/)(LICEN[CS]E|NOTICE|COPYING)/i.test(path)
}

function isPrebuiltFor(path: string, node: Target['node']): boolean {
  if (path.includes('musl')) return false
  const [, prebuilds] = /\/prebuilds\/([^/]+)\//.exec(path) ?? []
  if (prebuilds !== undefined) return prebuilds === `linux-${node}`
  return !path.startsWith('@koromix/') || path.startsWith(`@koromix/koffi-linux-${node}/linux_`)
}

/** Copies the shared libraries that the programs and native packages need, transitively. */
function putLibraries(to: string, { source, target }: RootfsSettings): void {
  const libraries = `usr/lib/${target.triplet}`
  const extensions = findIn(source.root, `${libraries}/xtables`)
  if (extensions !== undefined)
    copyTree(extensions, join(to, libraries, 'xtables'), (path) => path.endsWith('.so'))
  const wanted = filesBelow(to).flatMap((path) => neededBy(join(to, path)))
  const done = new Set<string>()
  for (let name = wanted.pop(); name !== undefined; name = wanted.pop()) {
    if (done.has(name)) continue
    done.add(name)
    const file = findLibrary(source.root, target, name)
    copyFile(file, join(to, libraries, name))
    wanted.push(...neededBy(file))
  }
  const { interpreter } = readElf(join(to, 'usr/bin/node'))
  if (interpreter === undefined)
    throw new PackagingError('INVALID', 'node has no loader; use a dynamically linked build')
  const loader = join(to, 'usr', interpreter)
  symlinkSync(`/${libraries}/${basename(interpreter)}`, loader)
}

function neededBy(file: string): readonly string[] {
  const looksLike = /\.(node|so[.\d]*)$|\/(s?bin|libexec\/\w+)\/[^/.]+$|\.so\.\d/.test(file)
  if (!looksLike || file.endsWith('/midonet')) return []
  return isElf(file) ? readElf(file).needed : []
}

function findLibrary(root: string, { triplet }: Target, name: string): string {
  const places = ['lib', 'usr/lib'].flatMap((lib) => [`${lib}/${triplet}`, lib])
  for (const place of places) {
    const found = findIn(root, `${place}/${name}`)
    if (found !== undefined) return found
  }
  throw new PackagingError(
    'MISSING',
    `the library ${name} is missing; add its package to packaging/source.ts`,
  )
}
