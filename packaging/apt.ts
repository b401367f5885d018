/** Downloads of Debian packages of any release and architecture. Nothing is installed on the build host. */
import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { run } from './command.ts'
import { PackagingError } from './error.ts'

/** Debian's archives, each with the label in its Release files and the variable that overrides its address. */
const archives = {
  main: { label: 'Debian', variable: 'DEBIAN_ARCHIVE', usual: 'http://deb.debian.org/debian' },
  security: {
    label: 'Debian-Security',
    variable: 'DEBIAN_SECURITY_ARCHIVE',
    usual: 'http://deb.debian.org/debian-security',
  },
} as const

/** The origin of packages. */
export interface PackageSource {
  /** The code name of a release, such as `trixie`. */
  readonly suite: string
  /** The default is that of the build host. */
  readonly architecture?: string
  /** Includes the release's security updates. The download fails if they are unavailable. */
  readonly withSecurity?: boolean
}

/** Downloads packages and all of their dependencies below `work`, and returns the files. @throws PackagingError */
export function downloadPackages(
  work: string,
  source: PackageSource,
  packages: readonly string[],
): readonly string[] {
  const install = ['install', '-y', '--download-only', '--no-install-recommends']
  run('apt-get', [...install, ...packages, ...openIndex(work, source)])
  return downloadedIn(work)
}

/** Downloads and verifies the index of a release below `work`, and returns apt's options. @throws PackagingError */
export function openIndex(
  work: string,
  { suite, architecture, withSecurity = false }: PackageSource,
): readonly string[] {
  const keyring = findKeyring()
  mkdirSync(`${work}/lists/partial`, { recursive: true })
  mkdirSync(`${work}/cache/archives/partial`, { recursive: true })
  mkdirSync(`${work}/empty`, { recursive: true })
  // An empty status makes apt download every dependency.
  writeFileSync(`${work}/status`, '')
  const main = debianArchive()
  const sources = [
    `${main} ${suite}`,
    // Experimental has only additions to unstable.
    ...(suite === 'experimental' ? [`${main} sid`] : []),
    ...(withSecurity ? [`${debianArchive('security')} ${suite}-security`] : []),
  ]
  const entries = sources.map((source) => `deb [signed-by=${keyring}] ${source} main\n`)
  writeFileSync(`${work}/sources.list`, entries.join(''))
  const settings = {
    'Dir::Etc::sourcelist': `${work}/sources.list`,
    'Dir::Etc::sourceparts': `${work}/empty`,
    // A pin of the host could hide a security update.
    'Dir::Etc::preferences': `${work}/empty/preferences`,
    'Dir::Etc::preferencesparts': `${work}/empty`,
    'Dir::State::lists': `${work}/lists`,
    'Dir::State::status': `${work}/status`,
    'Dir::Cache': `${work}/cache`,
    'APT::Sandbox::User': 'root',
    // The host may accept unsigned archives, and an option of a source cannot override that.
    'Acquire::AllowInsecureRepositories': 'false',
    'Acquire::AllowWeakRepositories': 'false',
    'APT::Get::AllowUnauthenticated': 'false',
    'APT::Default-Release': suite === 'experimental' ? suite : '',
    ...(architecture && {
      'APT::Architecture': architecture,
      'APT::Architectures': architecture,
    }),
  }
  const lines = Object.entries(settings).map(([name, value]) => `${name} "${value}";\n`)
  // The host's hooks are meant for its own index.
  writeFileSync(`${work}/apt.conf`, `#clear APT::Update;\n${lines.join('')}`)
  // apt reads this file after those of the host, whose proxy and credentials still apply.
  const options = ['--config-file', `${work}/apt.conf`]
  try {
    // Without the option, an unreachable archive looks like an empty one.
    run('apt-get', ['update', '--error-on=any', '--quiet', ...options])
  } catch (error) {
    if (!(error instanceof PackagingError) || error.code !== 'COMMAND') throw error
    const remedy = /NO_PUBKEY|EXPKEYSIG|is not signed/.test(error.message)
      ? `the keyring ${keyring} cannot verify Debian ${suite}, and may be outdated; ${newerKeyring}`
      : `the build needs Debian ${suite}; to use another mirror, set ${archives.main.variable}` +
        (withSecurity ? `, and ${archives.security.variable} for the security updates` : '')
    throw new PackagingError('COMMAND', `${error.message}\n${remedy}`, { cause: error })
  }
  return options
}

const newerKeyring =
  'install the current package from https://packages.debian.org/stable/debian-archive-keyring, ' +
  'or set DEBIAN_KEYRING to the path of its keyring'

function findKeyring(): string {
  const given = process.env.DEBIAN_KEYRING
  const keyring = resolve(given || '/usr/share/keyrings/debian-archive-keyring.gpg')
  if (existsSync(keyring)) return keyring
  throw new PackagingError(
    'MISSING',
    `the keyring ${keyring}, which verifies Debian's packages, does not exist; ` +
      `${given ? 'correct DEBIAN_KEYRING, or unset it and ' : ''}run: apt-get install debian-archive-keyring`,
  )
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

/** Returns the address of an archive: the variable's, the build host's, or Debian's own. @throws PackagingError */
export function debianArchive(kind: keyof typeof archives = 'main'): string {
  const { label, variable, usual } = archives[kind]
  const given = process.env[variable]
  if (given && !/^[a-z][a-z+]*:\/\S+$/.test(given))
    throw new PackagingError('INVALID', `${variable} is not a valid address; write it as ${usual}`)
  if (given) return given
  // An address proves nothing: a cloud image names a list of mirrors, and a vendor's address may end in /debian.
  const filter = ['Origin: Debian', `Label: ${label}`, 'Component: main']
  const found = run('apt-get', ['indextargets', '--format', '$(REPO_URI)', ...filter]).split('\n')
  // An installation medium has the same origin and label, but only one release.
  return found.find((address) => address !== '' && !address.startsWith('cdrom:')) ?? usual
}
