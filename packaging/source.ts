/**
 * Sources of the third-party files in the root filesystem. Node.js comes from npm. The rest comes from
 * unpacked Debian packages, whatever the build host has installed.
 */
import { createHash } from 'node:crypto'
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { discardIndex, downloadedIn, downloadPackages } from './apt.ts'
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
  /** The Debian packages that are unpacked in `root`. */
  readonly packages: readonly string[]
}

/**
 * The plugin's nft must read the rules of any host. An nft before 1.1.2, such as that of Debian 12, crashes on the
 * named sets and maps of later versions.
 */
const suite = 'trixie'
/** The programs that the agent runs, the libraries of Node.js, and the license texts. apt adds their dependencies. */
const debianPackages = ['nftables', 'iptables', 'libstdc++6', 'base-files']

/** The age from which downloaded Debian packages are reported. */
const staleMs = 7 * 24 * 3_600_000

/** The bundled Node.js release: npm's packages of the official builds, pinned by hash. */
export const nodeRelease: {
  readonly version: string
  readonly integrity: Readonly<Record<Target['node'], string>>
} = JSON.parse(readFileSync(join(project, 'packaging/node.json'), 'utf8'))

/** Returns the folder for a target's downloads. */
export function workOf({ name }: Target): string {
  return join(built, 'plugin-work', name)
}

/**
 * Fetches a target's files. A release downloads its own Debian packages, because those in the shared cache may lack
 * security updates. @throws PackagingError
 */
export function openSource(target: Target, isRelease: boolean): Source {
  const folder = join(isRelease ? workOf(target) : cache, `programs-${suite}-${target.name}`)
  downloadOnce(folder, (work) => {
    const source = { suite, architecture: target.name, withSecurity: true }
    for (const file of downloadPackages(join(work, 'apt'), source, debianPackages))
      run('dpkg-deb', ['-x', file, join(work, 'root')])
    discardIndex(join(work, 'apt'))
  })
  return {
    root: join(folder, 'root'),
    node: fetchNode(target),
    packages: downloadedIn(join(folder, 'apt')),
  }
}

/** Like `fillOnce`, for Debian packages. It keeps old ones, so that a build is repeatable, but warns about them. */
export function downloadOnce(folder: string, fill: (work: string) => void): void {
  fillOnce(folder, fill)
  const { mtime } = statSync(folder)
  if (Date.now() - mtime.getTime() < staleMs) return
  console.error(
    `midonet: warning: the Debian packages in ${folder} are from ${mtime.toISOString().slice(0, 10)}, and may lack ` +
      'security updates; remove the folder and build again',
  )
}

/** Creates a folder unless it exists. The rename keeps a partial download from builds that run at the same time. */
export function fillOnce(folder: string, fill: (work: string) => void): void {
  if (existsSync(folder)) return
  mkdirSync(dirname(folder), { recursive: true })
  const work = mkdtempSync(`${folder}.`)
  try {
    fill(work)
    if (!existsSync(folder)) renameSync(work, folder)
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
}

/** Returns the path of the Node.js binary, which is downloaded once into the cache. @throws PackagingError */
export function fetchNode(target: Target): string {
  const name = `node-linux-${target.node}@${nodeRelease.version}`
  const folder = join(cache, name)
  fillOnce(folder, (work) => {
    const [packed] = JSON.parse(run('npm', ['pack', name, '--json'], { cwd: work }))
    if (packed?.integrity !== nodeRelease.integrity[target.node])
      throw new PackagingError('INVALID', `${name} has the unexpected hash ${packed?.integrity}`)
    run('tar', ['-xf', packed.filename, '--no-same-owner'], { cwd: work })
    rmSync(join(work, packed.filename))
  })
  return join(folder, 'package/bin/node')
}

/** Returns the folder with a target's production packages, which are installed once for each lock file. */
export function fetchModules(target: Target): string {
  const lock = readFileSync(join(project, 'package-lock.json'))
  const digest = createHash('sha256').update(lock).digest('hex').slice(0, 12)
  const folder = join(workOf(target), `npm-${digest}`)
  fillOnce(folder, (work) => {
    for (const name of ['package.json', 'package-lock.json'])
      copyFileSync(join(project, name), join(work, name))
    const system = ['--os=linux', `--cpu=${target.node}`, '--libc=glibc']
    const quiet = ['--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline']
    run('npm', ['ci', '--omit=dev', ...quiet, ...system], { cwd: work })
  })
  return join(folder, 'node_modules')
}
