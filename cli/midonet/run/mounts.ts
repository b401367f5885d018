/**
 * The mounts that would give a job control of the host. A read-only mount does not prevent connections to a socket.
 * Files are compared by device and inode, which also recognizes symbolic links, hard links and bind mounts.
 */
import { realpathSync, statSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { contains } from '../../../values/lookup.ts'
import { CommandError } from '../error.ts'
import type { DockerOption } from './arguments.ts'
import { refusal } from './refusals.ts'

/** The usual paths that control containers or the host. Their contents and parents are refused too. */
export const usualControlPaths: readonly string[] = [
  '/run/docker.sock',
  '/var/run/docker.sock',
  '/run/docker',
  '/run/containerd/containerd.sock',
  '/run/containerd',
  '/run/k3s/containerd',
  '/run/podman',
  '/run/crio',
  '/run/buildkit',
  '/run/systemd/private',
  '/run/dbus/system_bus_socket',
  '/var/lib/docker/containers',
  '/var/lib/docker/plugins',
  '/run/snap.docker',
  '/run/snapd.socket',
  '/var/snap/docker/common/var-lib-docker/containers',
  '/var/snap/docker/common/var-lib-docker/plugins',
  '/proc',
  '/sys',
]

/** The options of a volume of Docker's `local` driver, which can bind any path of the host. */
export type VolumeOptions = Readonly<Record<string, string | undefined>>

/** What the check must know about the host. */
export interface MountDependencies {
  readonly controlPaths: readonly string[]
  /** Returns the options of an existing volume. */
  readonly volumeOptions: (name: string) => Promise<VolumeOptions | undefined>
}

/** Checks the values of `--volume` and `--mount`. @throws CommandError */
export async function checkMounts(
  options: readonly DockerOption[],
  { controlPaths, volumeOptions }: MountDependencies,
): Promise<void> {
  for (const option of options) {
    if (option.name !== 'volume' && option.name !== 'mount') continue
    const { path, volume, given } =
      option.name === 'volume' ? readVolume(option.value) : readMount(option)
    const existing = volume ? await volumeOptions(volume) : undefined
    for (const source of [path, deviceOf(given), deviceOf(existing)]) {
      const exposed = source ? findExposed(source, controlPaths) : undefined
      if (exposed === undefined) continue
      throw refusal(
        option,
        `it exposes ${exposed}, through which the job could leave the sandbox; mount only the files that the job needs`,
      )
    }
  }
}

interface Source {
  readonly path?: string | undefined
  readonly volume?: string | undefined
  readonly given?: VolumeOptions
}

function readVolume(text: string): Source {
  const [source = '', target] = text.split(':')
  if (target === undefined) return {}
  return /^[./]/.test(source) ? { path: source } : { volume: source }
}

function readMount(option: DockerOption): Source {
  const fields = new Map<string, string>()
  const given: Record<string, string> = {}
  for (const field of splitCsv(option)) {
    const [key, value] = splitPair(field)
    const name = key.trim().toLowerCase().replace(/^src$/, 'source')
    fields.set(name, value)
    if (name === 'volume-opt') given[splitPair(value)[0]] = splitPair(value)[1]
  }
  const type = fields.get('type')?.trim().toLowerCase() ?? 'volume'
  if (type === 'volume') return { volume: fields.get('source'), given }
  return type === 'tmpfs' || type === 'image' ? {} : { path: fields.get('source') }
}

function splitPair(text: string): readonly [string, string] {
  const at = text.indexOf('=')
  return at < 0 ? [text, ''] : [text.slice(0, at), text.slice(at + 1)]
}

/** Docker reads the value as the first line of a CSV file. */
function splitCsv(option: DockerOption): readonly string[] {
  const field = /(?:"((?:[^"\r\n]|"")*)"|([^",\r\n]*))(?:,|$)/gy
  const matches = [...option.value.trim().matchAll(field)]
  if (matches.map(([text]) => text).join('') !== option.value.trim())
    throw refusal(option, 'it is not a valid line of comma-separated fields; check its quotes')
  return matches.map(([, quoted, plain = '']) => quoted?.replaceAll('""', '"') ?? plain)
}

function deviceOf({ type = '', device, o = '' }: VolumeOptions = {}): string | undefined {
  if (type === 'proc') return '/proc'
  if (/^(sysfs|cgroup2?|debugfs|tracefs|bpf)$/.test(type)) return '/sys'
  // The device of a network file system is a path on its server. Docker resolves a relative path from its root.
  return device !== undefined && /(^|,)r?bind(,|$)/.test(o) ? resolve('/', device) : undefined
}

const absent = ['ENOENT', 'ENOTDIR']

/** Returns the control path that is inside of a source or contains it. */
function findExposed(source: string, controlPaths: readonly string[]): string | undefined {
  // Docker removes `..` from some sources before the kernel follows their symbolic links.
  const spellings = [
    resolve(source),
    source.startsWith('/') ? source : `${process.cwd()}/${source}`,
  ]
  const chains = spellings.map((spelling) => chainOf(spelling, absent))
  return controlPaths.find((path) => {
    // A source inside a directory that the user cannot enter is refused, so only the ones above it matter.
    const control = chainOf(path, [...absent, 'EACCES'])
    return chains.some(
      ([own = '', ...parents]) => control.includes(own) || contains(parents, control[0]),
    )
  })
}

/** Returns the identities of a file and of the directories above it. A file that does not exist has its path. */
function chainOf(path: string, ignored: readonly string[]): readonly string[] {
  const chain: string[] = []
  for (let at = realPathOf(path, ignored); ; at = dirname(at)) {
    const stats = attempt(at, ignored, () => statSync(at, { bigint: true }))
    chain.push(stats === undefined ? at : `${stats.dev} ${stats.ino}`)
    if (at === '/') return chain
  }
}

/** Docker creates a missing source, and a missing socket may appear while the job runs. */
function realPathOf(path: string, ignored: readonly string[]): string {
  const real = attempt(path, ignored, () => realpathSync.native(path))
  return (
    real ?? resolve(realPathOf(dirname(path), ignored), path.split('/').findLast(Boolean) ?? '')
  )
}

/** Returns undefined for the `ignored` error codes. */
function attempt<Result>(
  path: string,
  ignored: readonly string[],
  read: () => Result,
): Result | undefined {
  try {
    return read()
  } catch (error) {
    if (hasCode(error, ...ignored)) return undefined
    const remedy = hasCode(error, 'EACCES') ? '; mount only what you can reach, or use sudo' : ''
    throw new CommandError(
      `cannot check the mounts against ${path}: ${errorMessage(error)}${remedy}`,
    )
  }
}
