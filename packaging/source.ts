/**
 * Where the root filesystem's files that are not ours come from: Node from npm; the rest from this machine,
 * or from Debian's packages, unpacked into a folder.
 */
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
} from 'node:fs'
import { join } from 'node:path'
import { run } from './command.ts'
import { PackagingError } from './error.ts'
import { built, cache, project } from './project.ts'
import type { Target } from './target.ts'

export interface Source {
  /** The folder that stands for `/`. */
  readonly root: string
  /** The Node runtime. */
  readonly node: string
}

/** What the agent runs, and what Node is linked with; the rest follows by dependency. */
const debianPackages = ['nftables', 'iptables', 'libstdc++6']

/** Node for the Debian package and the plugin: npm's packages of the official builds, as good as these hashes. */
export const nodeRelease: {
  readonly version: string
  readonly integrity: Readonly<Record<Target['node'], string>>
} = JSON.parse(readFileSync(join(project, 'packaging/node.json'), 'utf8'))

/** Where what is fetched for a target is kept. */
export function workOf({ name }: Target): string {
  return join(built, 'plugin-work', name)
}

/** Package URLs of all that a target's programs and libraries are taken from; after `openSource`. */
export function debianPartsOf(target: Target): readonly string[] {
  const archives = readdirSync(join(workOf(target), 'apt/archives')).filter((name) =>
    name.endsWith('.deb'),
  )
  return archives.map((file) => {
    const [name, version = '', arch] = file.slice(0, -'.deb'.length).split('_')
    return `pkg:deb/debian/${name}@${encodeURIComponent(decodeURIComponent(version))}?arch=${arch}`
  })
}

/** Gets everything, with `isLocal` from this machine; `work` keeps what was fetched. @throws PackagingError */
export function openSource(target: Target, work: string, isLocal: boolean): Source {
  mkdirSync(work, { recursive: true })
  return {
    root: isLocal ? '/' : fetchDebian(target, work),
    node: fetchNode(target),
  }
}

/** Downloads and unpacks the packages with what they depend on; nothing is installed. */
function fetchDebian(target: Target, work: string): string {
  const root = join(work, 'debian')
  if (existsSync(join(root, 'usr/sbin/nft'))) return root
  rmSync(root, { recursive: true, force: true })
  const state = join(work, 'apt')
  for (const folder of ['lists/partial', 'archives/partial'])
    mkdirSync(join(state, folder), { recursive: true })
  const options = [
    ['APT::Architecture', target.name],
    ['APT::Architectures::', target.name],
    ['APT::Sandbox::User', 'root'],
    ['Dir::State', state],
    ['Dir::State::lists', join(state, 'lists')],
    // Nothing is installed as far as this apt knows: all dependencies come.
    ['Dir::State::status', '/dev/null'],
    ['Dir::Cache', state],
    ['Dir::Cache::archives', join(state, 'archives')],
  ].flatMap(([key, value]) => ['-o', `${key}=${value}`])
  run('apt-get', ['-q', ...options, 'update'])
  const install = ['install', '-y', '--download-only', '--no-install-recommends']
  run('apt-get', ['-q', ...options, ...install, ...debianPackages])
  const archives = join(state, 'archives')
  for (const name of readdirSync(archives).sort())
    if (name.endsWith('.deb')) run('dpkg-deb', ['-x', join(archives, name), root])
  return root
}

/** The Node program, downloaded once into the cache. @throws PackagingError */
export function fetchNode(target: Target): string {
  const name = `node-linux-${target.node}@${nodeRelease.version}`
  const folder = join(cache, name)
  const node = join(folder, 'package/bin/node')
  if (existsSync(node)) return node
  mkdirSync(cache, { recursive: true })
  // The rename keeps a partial download from other builds, which may run at the same time.
  const work = mkdtempSync(`${folder}.`)
  try {
    const [packed] = JSON.parse(run('npm', ['pack', name, '--json'], { cwd: work }))
    if (packed?.integrity !== nodeRelease.integrity[target.node])
      throw new PackagingError('INVALID', `${name} is ${packed?.integrity}, not the one known here`)
    run('tar', ['-xf', packed.filename, '--no-same-owner'], { cwd: work })
    rmSync(join(work, packed.filename))
    if (!existsSync(node)) renameSync(work, folder)
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
  return node
}
