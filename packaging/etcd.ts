/** The etcd server that the packages bundle. It comes from whichever Debian release has a suitable one. */
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Control, openIndex, parseControl, sourceOf } from './apt.ts'
import { run } from './command.ts'
import { type Component, debianSource } from './components.ts'
import { isTooNew } from './elf.ts'
import { PackagingError } from './error.ts'
import { cache } from './project.ts'
import { downloadOnce, workOf } from './source.ts'
import type { Target } from './target.ts'
import { copyFile, copyTree, findIn } from './tree.ts'

/**
 * etcd before 3.5.26 stores promoted learners wrongly, and so blocks the upgrade to 3.6. The minor version is fixed,
 * because a cluster can neither skip one nor return from one.
 */
const release = { minor: 5, leastPatch: 26 } as const
/** Testing and unstable get their security updates as ordinary versions. */
const rollingSuites = ['forky', 'sid']
const searchedSuites = [...rollingSuites, 'trixie']

/** The flag that builds a package for single hosts. */
export const withoutEtcd = '--without-etcd'

/** Returns why a Debian package of etcd cannot be bundled, if it cannot. */
export function obstacleOf({
  Version: version = '',
  Depends: depends = '',
}: Control): string | undefined {
  const [, minor, patch] = /^(?:\d+:)?3\.(\d+)\.(\d+)/.exec(version) ?? []
  if (Number(minor) !== release.minor || Number(patch) < release.leastPatch)
    return version === '' ? 'has none' : `has ${version}`
  // The Debian package runs etcd with the host's C library.
  const [, glibc = '0'] = /libc6 \(>= ([\d.]+)/.exec(depends) ?? []
  return isTooNew(glibc) ? `has one that needs glibc ${glibc}` : undefined
}

/** Returns the folder for `putEtcd`. A release avoids the shared cache, which may be old. @throws PackagingError */
export function fetchEtcd(target: Target, isRelease: boolean): string {
  const name = `bundled-etcd-3.${release.minor}-${target.name}`
  const folder = join(isRelease ? workOf(target) : cache, name)
  downloadOnce(folder, (work) => downloadEtcd(work, target))
  return folder
}

/** Fills a folder from the first release that has a suitable etcd. @throws PackagingError */
export function downloadEtcd(
  to: string,
  target: Target,
  suites: readonly string[] = searchedSuites,
): void {
  const obstacles: string[] = []
  for (const suite of suites) {
    const archive = new Archive(join(to, 'apt'), suite, target)
    const [server = {}] = archive.find('?exact-name(etcd-server)')
    const obstacle = obstacleOf(server)
    if (obstacle === undefined) unpack(to, archive, server)
    rmSync(join(to, 'apt'), { recursive: true })
    if (obstacle === undefined) return
    obstacles.push(`${suite} ${obstacle}`)
  }
  throw new PackagingError(
    'MISSING',
    `a cluster needs etcd 3.${release.minor}.${release.leastPatch} or a later 3.${release.minor}, but Debian ` +
      `${obstacles.join(', ')}. To build for single hosts, add these words to the npm command: -- ${withoutEtcd}`,
  )
}

/** One release's packages, without their dependencies. */
class Archive {
  readonly #work: string
  readonly #options: readonly string[]

  constructor(work: string, suite: string, target: Target) {
    this.#work = work
    const withSecurity = !rollingSuites.includes(suite)
    this.#options = openIndex(work, { suite, architecture: target.name, withSecurity })
  }

  /** Returns the packages that match one of apt's patterns. */
  find(pattern: string): readonly Control[] {
    const names = run('apt', ['list', pattern, ...this.#options]).match(/^[^/\s]+(?=\/)/gm)
    if (names === null) return []
    return run('apt-cache', ['show', '--no-all-versions', ...names, ...this.#options])
      .trim()
      .split('\n\n')
      .map(parseControl)
  }

  /** Unpacks packages into one folder, and returns it. */
  extract(packages: readonly string[]): string {
    const cwd = this.#work
    run('apt-get', ['download', ...packages, ...this.#options], { cwd })
    for (const file of readdirSync(cwd))
      if (file.endsWith('.deb')) run('dpkg-deb', ['-x', file, 'root'], { cwd })
    return join(cwd, 'root')
  }
}

/** Writes the program, and the notices of etcd and of the Go libraries that are linked into it. */
function unpack(to: string, archive: Archive, server: Control): void {
  const linked = [...(server['Static-Built-Using'] ?? '').matchAll(/(\S+) \(= (\S+)\)/g)].map(
    ([, name = '', version = '']) => ({ name, version }),
  )
  // Every binary package has the notice of its source, so the smallest is enough.
  const candidates = archive
    .find(`?or(?false,${linked.map(({ name }) => `?source-package(^${name})`).join(',')})`)
    .toSorted((a, b) => Number(a.Size) - Number(b.Size))
  const builtFrom = (name: string) =>
    [server, ...candidates].find((control) => sourceOf(control).name === name)
  const sources = [sourceOf(server), ...linked].map((source) => ({
    ...source,
    // Debian renames the source of a Go library to include its major version.
    binary:
      builtFrom(source.name) ?? builtFrom(`${source.name}-v${Number.parseInt(source.version, 10)}`),
  }))
  const root = archive.extract(sources.flatMap(({ binary }) => binary?.Package ?? []))
  copyFile(join(root, 'usr/bin/etcd'), join(to, 'etcd'))
  for (const { name, version, binary } of sources) {
    const notice = binary && findIn(root, `usr/share/doc/${binary.Package}/copyright`)
    if (notice !== undefined) copyFile(notice, join(to, 'notices', name))
    else {
      // Debian keeps only the source of a library that it has removed since it built etcd.
      const text = `The notice of ${name} is the file debian/copyright of ${debianSource(name, version)}.`
      console.error(`midonet: warning: ${text} Add it before you distribute the package.`)
      writeFileSync(join(to, 'notices', name), `${text}\n`)
    }
  }
  writeFileSync(join(to, 'sources.json'), JSON.stringify([sourceOf(server), ...linked]))
}

/** Copies the folder of `fetchEtcd` into a package. cluster/etcd/binary.ts looks for the program below `home`. */
export function putEtcd(
  folder: string,
  { root, home, documents }: Readonly<Record<'root' | 'home' | 'documents', string>>,
  target: Target,
): readonly Component[] {
  const program = `${home}/libexec/${target.node}/etcd`
  // The cached program is already stripped.
  cpSync(join(folder, 'etcd'), join(root, program))
  copyTree(join(folder, 'notices'), join(root, documents, 'notices'), () => true)
  const sources: readonly Pick<Component, 'name' | 'version'>[] = JSON.parse(
    readFileSync(join(folder, 'sources.json'), 'utf8'),
  )
  return sources.map(({ name, version }) => ({
    name,
    version,
    source: debianSource(name, version),
    notice: `${documents}/notices/${name}`,
    files: [program],
  }))
}
