/** Debian's kernels for the guests, each unpacked into a folder. */
import { mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../../packaging/command.ts'
import { PackagingError } from '../../packaging/error.ts'
import { unpackRoot } from './package-root.ts'

/** Debian 12 has 6.1 and 6.12. Debian 11 has 5.10, the oldest that the eBPF datapath supports. */
export const allSeries = ['5.10', '6.1', '6.12'] as const
export type Series = (typeof allSeries)[number]

export interface Kernel {
  /** As `uname -r` prints it. */
  readonly release: string
  readonly image: string
  /** The folder that becomes /lib/modules/<release> in the guest. */
  readonly modules: string
}

/** The kernel that `fetchKernel` put into a folder. */
export function kernelIn(folder: string): Kernel {
  const [release = ''] = readdirSync(join(folder, 'lib/modules'))
  const modules = join(folder, 'lib/modules', release)
  return { release, image: join(folder, `vmlinuz-${release}`), modules }
}

/** Downloads the newest kernel of a series into a folder. @throws PackagingError */
export function fetchKernel(folder: string, series: Series): void {
  const root = join(folder, 'root')
  if (series === '5.10') unpackRoot(root, 'bullseye', ['linux-image-amd64'])
  else unpackNewest(root, series)
  const [release = ''] = readdirSync(join(root, 'lib/modules'))
  const modules = join(folder, 'lib/modules', release)
  mkdirSync(join(folder, 'lib/modules'), { recursive: true })
  renameSync(join(root, `boot/vmlinuz-${release}`), join(folder, `vmlinuz-${release}`))
  renameSync(join(root, 'lib/modules', release), modules)
  rmSync(root, { recursive: true })
  // Newer packages compress their modules, which busybox cannot load.
  run('find', [modules, '-name', '*.ko.xz', '-exec', 'xz', '-d', '-T0', '{}', '+'])
  // The guest loads modules with busybox, so busybox writes modules.dep.
  run('busybox', ['depmod', '-b', folder, release])
}

/** Unpacks an arm64 system, whose kernel `kernelIn` finds. @throws PackagingError */
export function fetchArm64Root(root: string, suite: string, packages: readonly string[]): void {
  unpackRoot(root, suite, packages, 'arm64')
  const { release, image } = kernelIn(root)
  renameSync(join(root, `boot/vmlinuz-${release}`), image)
  run('busybox', ['depmod', '-b', root, release])
}

function unpackNewest(root: string, series: Series): void {
  mkdirSync(root, { recursive: true })
  run('apt-get', ['update'])
  const pattern = `^linux-image-${series.replace('.', '\\.')}\\.[0-9.+a-z-]*-amd64$`
  const newest = run('apt-cache', ['search', '--names-only', pattern])
    .split('\n')
    .map((line) => line.split(' ')[0] ?? '')
    .filter((name) => /^linux-image-[0-9.]+(-\d+|\+deb\d+)-amd64$/.test(name))
    .sort((a, b) => a.localeCompare(b, 'en', { numeric: true }))
    .at(-1)
  if (newest === undefined)
    throw new PackagingError('MISSING', `apt has no Linux ${series}; the tests need Debian 12`)
  run('apt-get', ['download', newest], { cwd: root })
  const [file = ''] = readdirSync(root)
  run('dpkg-deb', ['-x', file, '.'], { cwd: root })
}
