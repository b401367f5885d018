/**
 * Sources of the third-party files in the root filesystem. Node.js comes from npm. The rest comes from the
 * build host or from unpacked Debian packages.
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

/** The location of the third-party files for one target. */
export interface Source {
  /** The folder that represents `/`. */
  readonly root: string
  /** The Node runtime. */
  readonly node: string
}

/** The programs that the agent runs and the libraries of Node.js. apt adds their dependencies. */
const debianPackages = ['nftables', 'iptables', 'libstdc++6']

/** The bundled Node.js release: npm's packages of the official builds, pinned by hash. */
export const nodeRelease: {
  readonly version: string
  readonly integrity: Readonly<Record<Target['node'], string>>
} = JSON.parse(readFileSync(join(project, 'packaging/node.json'), 'utf8'))

/** Returns the folder for a target's downloads. */
export function workOf({ name }: Target): string {
  return join(built, 'plugin-work', name)
}

/** Returns the package URLs of a target's programs and libraries. Call `openSource` first. */
export function debianPartsOf(target: Target): readonly string[] {
  const archives = readdirSync(join(workOf(target), 'apt/archives')).filter((name) =>
    name.endsWith('.deb'),
  )
  return archives.map((file) => {
    const [name, version = '', arch] = file.slice(0, -'.deb'.length).split('_')
    return `pkg:deb/debian/${name}@${encodeURIComponent(decodeURIComponent(version))}?arch=${arch}`
  })
}

/** Fetches a target's files into `work`, or uses the build host's if `isLocal`. @throws PackagingError */
export function openSource(target: Target, work: string, isLocal: boolean): Source {
  mkdirSync(work, { recursive: true })
  return {
    root: isLocal ? '/' : fetchDebian(target, work),
    node: fetchNode(target),
  }
}

/** Downloads and unpacks the packages and their dependencies without installing them. */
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
    // An empty status file makes apt download all dependencies.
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

/** Returns the path of the Node.js binary, which is downloaded once into the cache. @throws PackagingError */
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
      throw new PackagingError('INVALID', `${name} has the unexpected hash ${packed?.integrity}`)
    run('tar', ['-xf', packed.filename, '--no-same-owner'], { cwd: work })
    rmSync(join(work, packed.filename))
    if (!existsSync(node)) renameSync(work, folder)
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
  return node
}
