/**
 * Programs of other Debian releases: packages and their dependencies in a folder that serves as a root
 * for `chroot`. Nothing of them is installed on this machine.
 */
import { existsSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { run } from '../../packaging/command.ts'
import { PackagingError } from '../../packaging/error.ts'
import { installPackages } from './packages.ts'

const tools = ['bash', 'busybox-static', 'coreutils', 'kmod', 'procps']

/** Unpacks packages of a suite, a shell and basic tools into `root`. @throws PackagingError */
export function unpackRoot(root: string, suite: string, packages: readonly string[]): void {
  const work = `${root}/.apt`
  mkdirSync(`${work}/lists/partial`, { recursive: true })
  mkdirSync(`${work}/cache/archives/partial`, { recursive: true })
  fetch(suite, work, packages)
  for (const folder of ['bin', 'sbin', 'lib', 'lib64']) {
    mkdirSync(`${root}/usr/${folder}`, { recursive: true })
    symlinkSync(`usr/${folder}`, `${root}/${folder}`)
  }
  for (const file of readdirSync(`${work}/cache/archives`).filter((one) => one.endsWith('.deb'))) {
    const script = 'dpkg-deb --fsys-tarfile "$1" | tar -C "$2" -x --keep-directory-symlink'
    run('sh', ['-c', script, 'sh', `${work}/cache/archives/${file}`, root])
  }
  // The packages' maintainer scripts would make these links.
  for (const name of ['iptables', 'ip6tables'])
    for (const end of ['', '-save', '-restore']) {
      if (!existsSync(`${root}/usr/sbin/xtables-nft-multi`)) continue
      rmSync(`${root}/usr/sbin/${name}${end}`, { force: true })
      symlinkSync('xtables-nft-multi', `${root}/usr/sbin/${name}${end}`)
    }
  rmSync(work, { recursive: true })
}

/** Installs a minimal Debian with the packages into `root`, which takes minutes. @throws PackagingError */
export function installRoot(root: string, suite: string, packages: readonly string[]): void {
  installPackages(['mmdebstrap'])
  // The archive is this machine's, and so is the rule for how old its lists may be.
  const expiry = run('apt-config', ['dump', 'Acquire::Check-Valid-Until']).trim()
  const options = [
    ...['--quiet', '--variant=minbase', '--format=directory', '--dpkgopt=force-unsafe-io'],
    `--include=${packages.join()}`,
    ...(expiry === '' ? [] : [`--aptopt=${expiry}`]),
  ]
  run('mmdebstrap', [...options, suite, root, archive()])
}

/** apt gets its own lists and an empty status, so that it downloads every dependency. */
function fetch(suite: string, work: string, packages: readonly string[]): void {
  writeFileSync(`${work}/status`, '')
  const key = '/usr/share/keyrings/debian-archive-keyring.gpg'
  writeFileSync(`${work}/sources.list`, `deb [signed-by=${key}] ${archive()} ${suite} main\n`)
  const settings = {
    'Dir::Etc::sourcelist': `${work}/sources.list`,
    'Dir::Etc::sourceparts': '-',
    'Dir::State::lists': `${work}/lists`,
    'Dir::State::status': `${work}/status`,
    'Dir::Cache': `${work}/cache`,
    'APT::Sandbox::User': 'root',
  }
  const lines = Object.entries(settings).map(([name, value]) => `${name} "${value}";\n`)
  writeFileSync(`${work}/apt.conf`, lines.join(''))
  const env = { APT_CONFIG: `${work}/apt.conf` }
  run('apt-get', ['update'], { env })
  const install = ['install', '-y', '--download-only', '--no-install-recommends']
  run('apt-get', [...install, ...packages, ...tools], { env })
}

/** The Debian archive that this machine uses. */
function archive(): string {
  const lines = run('apt-get', ['indextargets', '--format', '$(REPO_URI)', 'Component: main'])
  const found = lines.split('\n').find((line) => /\/debian\/?$/.test(line))
  if (found !== undefined) return found
  throw new PackagingError(
    'MISSING',
    'apt knows no Debian archive; name one in /etc/apt/sources.list and run apt-get update',
  )
}
