/**
 * One plugin for both architectures. Docker unpacks every entry of a plugin's manifest list over the
 * others, so one tag can only be one root filesystem, in which the kernel chooses:
 *
 *   /usr/bin, /usr/sbin                         arm64's programs
 *   /usr/local ──▶ /opt/x86_64, on x86 only     amd64's, which come first in PATH
 */
import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { run } from './command.ts'
import { componentsFile } from './components.ts'
import { isProgram } from './rootfs.ts'
import { normalize } from './tree.ts'

/** Only x86 has this folder (linux/arch/x86/kernel/ksysfs.c). Elsewhere, a link through it is dangling. */
const rootOnX86 = '/sys/kernel/boot_params/../../..'
const own = '/opt/x86_64'

/** Replaces the folder `to` with the merged plugins of both architectures. @throws PackagingError */
export function joinPlugins(
  to: string,
  { amd64, arm64 }: Readonly<Record<'amd64' | 'arm64', string>>,
): void {
  const root = join(to, 'rootfs')
  rmSync(to, { recursive: true, force: true })
  run('cp', ['-a', amd64, to])
  mkdirSync(join(root, own))
  run('mv', [join(root, 'usr/bin'), join(root, 'usr/sbin'), join(root, own)])
  const list = join(root, componentsFile('amd64'))
  writeFileSync(list, readFileSync(list, 'utf8').replace(/"usr(?=\/s?bin\/)/g, `"${own.slice(1)}`))
  // Libraries have a folder per architecture, and all other files are identical.
  run('cp', ['-a', '--remove-destination', join(arm64, 'rootfs'), to])
  symlinkSync(`${rootOnX86}${own}`, join(root, 'usr/local'))
  const command = join(root, own, 'bin/midonet')
  rmSync(command)
  writeFileSync(command, `#!${own}/bin/node\nimport("/opt/midonet/build/cli.js")\n`)
  const config = join(to, 'config.json')
  writeFileSync(config, readFileSync(config, 'utf8').replace('"/usr/bin/node"', '"node"'))
  normalize(root, (path) => isProgram(path) || `/${path}`.startsWith(own))
}
