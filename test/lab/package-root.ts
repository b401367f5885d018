/**
 * Programs of other Debian releases: packages and all that they need, unpacked into a folder that they
 * run from. Nothing of them is installed. Fetched once, kept in `build-engines` beside the build.
 */
import { spawnSync } from 'node:child_process'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { downloading } from '../runner/isolation.ts'
import { ensurePackages } from './packages.ts'

const kept = new URL('../../../build-engines/', import.meta.url).pathname
const tools = ['bash', 'busybox-static', 'coreutils', 'kmod', 'procps']

/** A release's packages could not be fetched or unpacked; the message has the command's words. */
export class RootError extends Error {
  override readonly name = 'RootError'
  readonly code = 'PACKAGE_ROOT'
}

/**
 * The folder `name` with `packages` of Debian's `suite`: a root for `chroot`, with a shell and tools.
 * @throws RootError
 */
export function packageRoot(name: string, suite: string, packages: readonly string[]): string {
  const root = `${kept}${name}`
  if (existsSync(root)) return root
  // Its own for each run: several may want the same folder at once.
  const work = `${kept}.${name}.${process.pid}`
  const fresh = `${work}/root`
  rmSync(work, { recursive: true, force: true })
  mkdirSync(`${work}/lists/partial`, { recursive: true })
  mkdirSync(`${work}/cache/archives/partial`, { recursive: true })
  fetch(suite, work, packages)
  for (const folder of ['bin', 'sbin', 'lib', 'lib64']) {
    mkdirSync(`${fresh}/usr/${folder}`, { recursive: true })
    symlinkSync(`usr/${folder}`, `${fresh}/${folder}`)
  }
  for (const file of readdirSync(`${work}/cache/archives`).filter((one) => one.endsWith('.deb'))) {
    const script = 'dpkg-deb --fsys-tarfile "$1" | tar -C "$2" -x --keep-directory-symlink'
    run('sh', ['-c', script, 'sh', `${work}/cache/archives/${file}`, fresh])
  }
  // What the packages' own scripts would do.
  for (const name of ['iptables', 'ip6tables'])
    for (const end of ['', '-save', '-restore']) {
      if (!existsSync(`${fresh}/usr/sbin/xtables-nft-multi`)) continue
      rmSync(`${fresh}/usr/sbin/${name}${end}`, { force: true })
      symlinkSync('xtables-nft-multi', `${fresh}/usr/sbin/${name}${end}`)
    }
  if (!existsSync(root)) renameSync(fresh, root)
  rmSync(work, { recursive: true, force: true })
  return root
}

/**
 * The same with the packages installed, which takes minutes.
 * @throws RootError
 */
export function installedRoot(name: string, suite: string, packages: readonly string[]): string {
  const root = `${kept}${name}`
  if (existsSync(root)) return root
  ensurePackages(['mmdebstrap'])
  mkdirSync(kept, { recursive: true })
  // The archive is this machine's, and so is the rule for how old its lists may be.
  const expiry = run('apt-config', ['dump', 'Acquire::Check-Valid-Until']).trim()
  const options = [
    ...['--quiet', '--variant=minbase', '--format=directory', '--dpkgopt=force-unsafe-io'],
    `--include=${packages.join()}`,
    ...(expiry === '' ? [] : [`--aptopt=${expiry}`]),
  ]
  // Another file of tests may have made it while this one waited for its turn.
  const script =
    '[ -e "$0" ] || { rm -rf --one-file-system "$0.new"; mmdebstrap "$@" && mv "$0.new" "$0"; }'
  run(...downloading(['sh', ['-c', script, root, ...options, suite, `${root}.new`, archive()]]))
  return root
}

/** With lists and an empty status of its own, so that apt takes the release for the whole system. */
function fetch(suite: string, work: string, packages: readonly string[]): void {
  writeFileSync(`${work}/status`, '')
  const key = '/usr/share/keyrings/debian-archive-keyring.gpg'
  const source = `deb [signed-by=${key}] ${archive()} ${suite} main\n`
  writeFileSync(`${work}/sources.list`, source)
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
  run(...downloading(['apt-get', ['update']]), env)
  const install = ['install', '-y', '--download-only', '--no-install-recommends']
  run(...downloading(['apt-get', [...install, ...packages, ...tools]]), env)
}

/** Where this machine has its own packages from. */
export function archive(): string {
  const lines = run('apt-get', ['indextargets', '--format', '$(REPO_URI)', 'Component: main'])
  const found = lines.split('\n').find((line) => /\/debian\/?$/.test(line))
  if (found === undefined)
    throw new RootError('apt knows no Debian archive; name one in /etc/apt/sources.list')
  return found
}

/** Returns what the command prints. @throws RootError */
function run(command: string, args: readonly string[], env = {}): string {
  const { status, stdout, stderr } = spawnSync(command, args, {
    env: { ...process.env, ...env },
    encoding: 'utf8',
    maxBuffer: 64 * 1024 * 1024,
  })
  if (status !== 0) throw new RootError(`${command} ${args.join(' ')}: ${stderr}`)
  return stdout
}
