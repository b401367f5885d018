/**
 * Sources of the third-party files in the root filesystem. Node.js comes from npm. The rest comes from
 * unpacked Debian packages, whatever the build host has installed.
 */
import { existsSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { downloadedIn, downloadPackages } from './apt.ts'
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
  /** The folder of `fetchEtcd`. */
  readonly etcd: string
}

/**
 * The plugin's nft must read the rules of any host. An nft before 1.1.2, such as that of Debian 12, crashes on the
 * named sets and maps of later versions.
 */
const suite = 'trixie'
/**
 * Debian 13 has etcd 3.5.16, which stores promoted learners wrongly and so blocks the upgrade to 3.6. etcd's guide
 * requires 3.5.26 first. The minor version is fixed, because a cluster can neither skip one nor return from one.
 */
const etcdRelease = { suite: 'forky', minor: 5, leastPatch: 26 } as const
/** The programs that the agent runs and the libraries of Node.js. apt adds their dependencies. */
const debianPackages = ['nftables', 'iptables', 'libstdc++6']

/** The oldest C library on which the Debian package runs, which is that of Debian 12. */
export const glibcMin = '2.36'

/** The bundled Node.js release: npm's packages of the official builds, pinned by hash. */
export const nodeRelease: {
  readonly version: string
  readonly integrity: Readonly<Record<Target['node'], string>>
} = JSON.parse(readFileSync(join(project, 'packaging/node.json'), 'utf8'))

/** Returns the folder for a target's downloads. */
export function workOf({ name }: Target): string {
  return join(built, 'plugin-work', name)
}

/** Returns the package URLs of a target's programs and libraries. Call `openSource` for a release first. */
export function debianPartsOf(target: Target): readonly string[] {
  const etcd = downloadedIn(join(fetchEtcd(target, true), 'apt'))
  const binaries = [...downloadedIn(join(workOf(target), suite, 'apt')), ...etcd].map((file) => {
    const [name = '', version = '', arch = ''] = basename(file, '.deb').split('_')
    return packageUrl(name, decodeURIComponent(version), arch)
  })
  // The Go libraries are linked into etcd, so only its control file names them.
  const linked = etcd
    .flatMap((file) => [...fieldOf(file, 'Static-Built-Using').matchAll(/(\S+) \(= (\S+)\)/g)])
    .map(([, name = '', version = '']) => packageUrl(name, version, 'source'))
  return [...binaries, ...linked]
}

function packageUrl(name: string, version: string, arch: string): string {
  return `pkg:deb/debian/${name}@${encodeURIComponent(version)}?arch=${arch}`
}

function fieldOf(file: string, field: string): string {
  return run('dpkg-deb', ['--field', file, field])
}

/**
 * Fetches a target's files. A release downloads its own Debian packages, because those in the shared cache may lack
 * security updates. @throws PackagingError
 */
export function openSource(target: Target, isRelease: boolean): Source {
  const folder = isRelease
    ? join(workOf(target), suite)
    : join(cache, `rootfs-${suite}-${target.name}`)
  fillOnce(folder, (work) => {
    for (const file of download(work, target, debianPackages))
      run('dpkg-deb', ['-x', file, join(work, 'root')])
  })
  return { root: join(folder, 'root'), node: fetchNode(target), etcd: fetchEtcd(target, isRelease) }
}

/** Returns a folder that has the files of Debian's etcd server below `root`. @throws PackagingError */
export function fetchEtcd(target: Target, isRelease: boolean): string {
  const folder = isRelease
    ? join(workOf(target), `etcd-${etcdRelease.suite}`)
    : join(cache, `etcd-server-${etcdRelease.suite}-${target.name}`)
  fillOnce(folder, (work) => {
    for (const file of download(work, target, ['etcd-server'], etcdRelease.suite)) {
      // The other packages serve only the installation scripts, or are the C library of the host.
      if (!basename(file).startsWith('etcd-server_')) rmSync(file)
      else {
        checkEtcdVersion(fieldOf(file, 'Version').trim())
        checkGlibc(file)
        run('dpkg-deb', ['-x', file, join(work, 'root')])
      }
    }
  })
  return folder
}

/** Rejects a Debian version of etcd that the clusters of earlier releases cannot upgrade to. @throws PackagingError */
export function checkEtcdVersion(version: string): void {
  const { minor, leastPatch } = etcdRelease
  const [, found, patch] = /^(?:\d+:)?3\.(\d+)\.(\d+)/.exec(version) ?? []
  if (Number(found) === minor && Number(patch) >= leastPatch) return
  throw new PackagingError(
    'INVALID',
    `Debian ${etcdRelease.suite} has etcd ${version}, but the package needs 3.${minor}.${leastPatch} or a later ` +
      `release of 3.${minor}; change etcdRelease in packaging/source.ts`,
  )
}

/** The Debian package runs etcd with the host's C library, which can be older than that of its suite. */
function checkGlibc(file: string): void {
  const [, needed] = /libc6 \(>= ([\d.]+)/.exec(fieldOf(file, 'Depends')) ?? []
  if (needed === undefined || needed.localeCompare(glibcMin, 'en', { numeric: true }) <= 0) return
  throw new PackagingError(
    'INVALID',
    `${basename(file)} needs glibc ${needed}, but the package supports ${glibcMin}; raise glibcMin`,
  )
}

function download(
  work: string,
  target: Target,
  packages: readonly string[],
  from: string = suite,
): readonly string[] {
  // Only a stable release has a separate archive of security updates.
  const source = { suite: from, architecture: target.name, withSecurity: from === suite }
  const files = downloadPackages(join(work, 'apt'), source, packages)
  for (const name of ['lists', 'cache/pkgcache.bin', 'cache/srcpkgcache.bin'])
    rmSync(join(work, 'apt', name), { recursive: true, force: true })
  return files
}

/** Creates a folder unless it exists. The rename keeps a partial download from builds that run at the same time. */
function fillOnce(folder: string, fill: (work: string) => void): void {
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
