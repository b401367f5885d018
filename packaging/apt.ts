/** Downloads of Debian packages of any release and architecture. Nothing is installed on the build host. */
import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { run } from './command.ts'
import { PackagingError } from './error.ts'

/** The origin of packages. */
export interface PackageSource {
  /** The code name of a release, such as `trixie`. */
  readonly suite: string
  /** The default is that of the build host. */
  readonly architecture?: string
  /** Includes the release's security updates, if the build host has an archive for those. */
  readonly withSecurity?: boolean
}

/** Downloads packages and all of their dependencies below `work`, and returns the files. @throws PackagingError */
export function downloadPackages(
  work: string,
  source: PackageSource,
  packages: readonly string[],
): readonly string[] {
  const install = ['install', '-y', '--download-only', '--no-install-recommends']
  run('apt-get', [...install, ...packages], { env: openIndex(work, source) })
  return downloadedIn(work)
}

/** Downloads the index of a release below `work`, and returns the environment for apt. @throws PackagingError */
export function openIndex(
  work: string,
  { suite, architecture, withSecurity = false }: PackageSource,
): Readonly<Record<string, string>> {
  mkdirSync(`${work}/lists/partial`, { recursive: true })
  mkdirSync(`${work}/cache/archives/partial`, { recursive: true })
  // An empty status makes apt download every dependency.
  writeFileSync(`${work}/status`, '')
  const security = withSecurity ? findArchive('debian-security') : undefined
  const sources = [
    `${debianArchive()} ${suite}`,
    // Experimental has only additions to unstable.
    ...(suite === 'experimental' ? [`${debianArchive()} sid`] : []),
    ...(security === undefined ? [] : [`${security} ${suite}-security`]),
  ]
  const key = '/usr/share/keyrings/debian-archive-keyring.gpg'
  const entries = sources.map((source) => `deb [signed-by=${key}] ${source} main\n`)
  writeFileSync(`${work}/sources.list`, entries.join(''))
  const settings = {
    'Dir::Etc::sourcelist': `${work}/sources.list`,
    'Dir::Etc::sourceparts': '-',
    'Dir::State::lists': `${work}/lists`,
    'Dir::State::status': `${work}/status`,
    'Dir::Cache': `${work}/cache`,
    'APT::Sandbox::User': 'root',
    ...(suite === 'experimental' && { 'APT::Default-Release': suite }),
    ...(architecture && {
      'APT::Architecture': architecture,
      'APT::Architectures::': architecture,
    }),
  }
  const lines = Object.entries(settings).map(([name, value]) => `${name} "${value}";\n`)
  writeFileSync(`${work}/apt.conf`, lines.join(''))
  const env = { APT_CONFIG: `${work}/apt.conf` }
  // Without the option, an unreachable archive looks like an empty one.
  run('apt-get', ['update', '--error-on=any'], { env })
  return env
}

/** Deletes the index below `work`, which is larger than the packages. */
export function discardIndex(work: string): void {
  for (const name of ['lists', 'cache/pkgcache.bin', 'cache/srcpkgcache.bin'])
    rmSync(`${work}/${name}`, { recursive: true, force: true })
}

/** The fields of a binary package, by name. */
export type Control = Readonly<Record<string, string>>

/** Parses the first line of each field of a control paragraph. */
export function parseControl(text: string): Control {
  return Object.fromEntries(
    [...text.matchAll(/^([\w-]+): (.*)$/gm)].map(([, name, value]) => [name, value]),
  )
}

/** Returns the source package that a binary package was built from (Debian Policy 5.6.1). */
export function sourceOf(control: Control): { name: string; version: string } {
  const [name = '', version = control.Version ?? ''] =
    (control.Source ?? control.Package)?.match(/[^ ()]+/g) ?? []
  return { name, version }
}

/** Returns the sorted files that `downloadPackages` has put below `work`. */
export function downloadedIn(work: string): readonly string[] {
  const names = readdirSync(`${work}/cache/archives`).filter((name) => name.endsWith('.deb'))
  return names.sort().map((name) => `${work}/cache/archives/${name}`)
}

/** Returns the address of the Debian archive that the build host uses. @throws PackagingError */
export function debianArchive(): string {
  const found = findArchive('debian')
  if (found !== undefined) return found
  throw new PackagingError(
    'MISSING',
    'apt knows no Debian archive; name one in /etc/apt/sources.list and run apt-get update',
  )
}

function findArchive(name: string): string | undefined {
  const lines = run('apt-get', ['indextargets', '--format', '$(REPO_URI)', 'Component: main'])
  return lines.split('\n').find((line) => line.replace(/\/$/, '').endsWith(`/${name}`))
}
