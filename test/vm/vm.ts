/**
 * A VM with the Open vSwitch kernel module, for commands that need it. QEMU boots a Debian kernel under
 * emulation, because nested virtualization is rarely available. The guest sees the host's current files under
 * an in-memory overlay. Whatever a command writes is discarded with the guest, except in /run/vm.
 *
 *   host files ──9p, read-only──┐
 *   memory ─────────────────────┴─ overlay: root of the guest      serial port 2: the command's output
 *   build/vm/run-<pid> ──9p────── /run/vm                          serial port 1: the kernel console
 */

import { spawn } from 'node:child_process'
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'
import { quote } from 'shlex'
import { built, cache, project } from '../../packaging/project.ts'
import { downloaded } from '../downloads/catalog.ts'
import { fetchDownloads } from '../downloads/fetch.ts'
import { type Kernel, kernelIn, type Series } from '../downloads/kernel.ts'
import { guestSlowness } from '../lab/slowness.ts'
import { withoutPackageCommands } from '../system-path.ts'
import { withCards } from './cards.ts'
import { GuestError } from './error.ts'
import { busybox, writeInitrd } from './initrd.ts'

export interface VmOptions {
  readonly kernel?: Series
  /** Counts instructions: one processor whose nanoseconds are instructions. Ratios repeat. */
  readonly icount?: boolean
  readonly processors?: number
  readonly memoryMb?: number
  readonly timeoutS?: number
  /** Runs Debian 12 for arm64 with its own kernel. The guest then sees none of the host's files. */
  readonly isArm64?: boolean
  /** Adds the network cards of cards.ts. */
  readonly hasCards?: boolean
  /** One more parameter of the kernel. */
  readonly parameter?: string
  /** Files of the host that the command finds in /run/vm, by their names there. */
  readonly inputs?: Readonly<Record<string, string>>
  /** For the command; besides, the host's PATH is the guest's, but for npm's programs. */
  readonly env?: Readonly<Record<string, string>>
  /** Gets the command's output, both streams together, as it comes. */
  readonly output?: (chunk: Buffer) => void
}

export interface VmResult {
  /** The command's exit status. */
  readonly status: number
  readonly output: string
  /** What the kernel printed. */
  readonly console: string
  /** Files that the command left in /run/vm, by name. */
  readonly files: (name: string) => string | undefined
}

const folder = join(built, 'vm')

/** Runs a command (as a shell reads it) as root in a fresh guest, in this working tree. */
export async function runInVm(command: string, options: VmOptions = {}): Promise<VmResult> {
  const { timeoutS = 600, isArm64 = false } = options
  const system = isArm64 ? 'arm64-bookworm' : (`linux-${options.kernel ?? '6.1'}` as const)
  fetchDownloads(['packages', system, ...(isArm64 ? (['arm64-machine'] as const) : [])])
  const kernel = kernelIn(downloaded(system))
  const root = isArm64 ? downloaded(system) : '/'
  const share = join(folder, `run-${process.pid}-${counter++}`)
  mkdirSync(share, { recursive: true })
  try {
    const initrd = join(share, 'initrd.gz')
    writeInitrd(kernel, initrd, isArm64 ? join(root, 'bin/busybox') : busybox())
    for (const [name, path] of Object.entries(options.inputs ?? {}))
      copyFileSync(path, join(share, name))
    writeFileSync(join(share, 'boot.sh'), bootScript(isArm64 ? undefined : kernel))
    writeFileSync(join(share, 'command.sh'), commandScript(command, options.env ?? {}))
    const args = machine(options, { image: kernel.image, initrd, root, share })
    const files = (name: string) => readIfThere(join(share, name))
    let output = await emulate(args, timeoutS, options.output)
    // QEMU's processors can run into kernel code that is being patched at boot, and the kernel panics.
    // The command has not started then, so this repeats no test.
    if (files('begun') === undefined) {
      process.stderr.write('vm: the kernel did not boot; booting again\n')
      output = await emulate(args, timeoutS, options.output)
    }
    const console = files('console.log') ?? ''
    const status = files('status')?.trim()
    if (status === undefined || status === '')
      throw new GuestError(
        `the guest ended before the command did (limit ${timeoutS} s):\n${output.slice(-2000)}\n${console.slice(-2000)}`,
      )
    const kept = new Map(['result.json'].map((name) => [name, files(name)]))
    return { status: Number(status), output, console, files: (name) => kept.get(name) }
  } finally {
    rmSync(share, { recursive: true, force: true })
  }
}

let counter = 0

function readIfThere(file: string): string | undefined {
  return existsSync(file) ? readFileSync(file, 'utf8') : undefined
}

/**
 * Linux drops a packet whose neighbor has not answered within three seconds. Emulated agents need almost that long for
 * their first packets. The defaults apply to the new interfaces of all network namespaces.
 */
const extendNeighborTimeout = ['ipv4', 'ipv6']
  .map(
    (family) => `echo ${3 * guestSlowness} > /proc/sys/net/${family}/neigh/default/mcast_solicit`,
  )
  .join('\n')

/** The guest's first process once it has its root. `kernel` is undefined if that root is a system of its own. */
function bootScript(kernel: Kernel | undefined): string {
  const shell = kernel === undefined ? '/bin/busybox' : busybox()
  const port = kernel === undefined ? '/dev/ttyS0' : '/dev/ttyS1'
  return `export PATH=${quote(withoutPackageCommands(process.env.PATH))} HOME=/root LC_ALL=C.UTF-8
mkdir -p /lib/modules /dev/pts /dev/shm /run/netns
${kernel === undefined ? '' : `ln -sfn ${quote(kernel.modules)} /lib/modules/${kernel.release}`}
printf '#!/bin/sh\\nexec ${shell} modprobe "$@"\\n' > /run/modprobe
chmod 755 /run/modprobe
echo /run/modprobe > /proc/sys/kernel/modprobe
mount -t devpts devpts /dev/pts
mount -t tmpfs shm /dev/shm
${kernel === undefined ? '' : emptyTmp()}
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
${shell} modprobe tun
${extendNeighborTimeout}
ip link set lo up
stty -F ${port} raw -echo 115200
cd ${kernel === undefined ? '/' : quote(project)}
: > /run/vm/begun
setsid sh /run/vm/command.sh > ${port} 2>&1 < /dev/null
echo $? > /run/vm/status
sync
echo o > /proc/sysrq-trigger
sleep 10
`
}

/** /tmp becomes an empty file system in memory, except for the folders there that the tests run from. */
function emptyTmp(): string {
  const kept = [project, cache, dirname(process.execPath)]
    .filter(existsSync)
    .map((path) => realpathSync(path))
    .filter((path) => path.startsWith('/tmp/'))
    .map((path) => quote(path.slice('/tmp/'.length)))
  return `mkdir /run/host-tmp
mount --bind /tmp /run/host-tmp
mount -t tmpfs tmp /tmp
for path in ${kept.join(' ')}; do mkdir -p "/tmp/$path"; mount --bind "/run/host-tmp/$path" "/tmp/$path"; done
umount /run/host-tmp`
}

function commandScript(command: string, env: Readonly<Record<string, string>>): string {
  const settings = Object.entries(env).map(([name, value]) => `export ${name}=${quote(value)}\n`)
  return `${settings.join('')}export MIDONET_VM=1\n${command}\n`
}

const kernelParameters = [
  'panic=-1 quiet mitigations=off init_on_alloc=0',
  // The emulator translates a program again for each address that it is loaded at.
  'nokaslr norandmaps',
  // The first memory cgroup makes the kernel patch its allocator while other processors run it. QEMU
  // can then keep a translation of the temporary breakpoint, on which every processor loops forever.
  'cgroup.memory=nokmem',
  // A processor that is stuck for two minutes ends the guest, with a stack trace on the console.
  'softlockup_panic=1 watchdog_thresh=60',
] as const

/** Returns the command line of the emulator. */
function machine(
  { icount = false, processors, memoryMb = 2048, isArm64, hasCards, parameter = '' }: VmOptions,
  { image, initrd, root, share }: Readonly<Record<'image' | 'initrd' | 'root' | 'share', string>>,
): readonly string[] {
  const mount = (id: string, path: string, options: string) => [
    '-fsdev',
    `local,id=${id},path=${path},security_model=none,multidevs=remap${options}`,
    '-device',
    `virtio-9p-pci,fsdev=${id},mount_tag=${id}`,
  ]
  // With a thread for each, the processors would spin while they wait for one that the host is not running.
  const threads = (processors ?? 2) > availableParallelism() ? 'single' : 'multi'
  const words = [
    isArm64 ? 'qemu-system-aarch64' : 'qemu-system-x86_64',
    ...(icount
      ? ['-accel', 'tcg,thread=single', '-icount', 'shift=0,sleep=off', '-smp', '1']
      : ['-accel', `tcg,thread=${threads}`, '-smp', String(processors ?? 2)]),
    // Offered more, a guest copies by string and vector instructions, which are the slowest to emulate.
    ...['-cpu', isArm64 ? 'cortex-a72' : 'qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+cx16'],
    ...['-m', String(memoryMb), '-display', 'none', '-no-reboot', '-net', 'none'],
    ...['-kernel', image, '-initrd', initrd, '-monitor', 'none'],
    '-append',
    [`console=${isArm64 ? 'ttyAMA0' : 'ttyS0'}`, ...kernelParameters, parameter].join(' '),
    ...['-serial', `file:${join(share, 'console.log')}`],
    ...(isArm64
      ? ['-machine', 'virt', '-chardev', 'stdio,id=out', '-device', 'pci-serial,chardev=out']
      : ['-serial', 'stdio']),
    ...mount('root', root, ',readonly=on'),
    ...mount('share', share, ''),
    ...['-device', 'virtio-rng-pci'],
  ]
  return hasCards ? withCards(words) : words
}

/** Runs the emulator to its end, or to the limit, and gives back what came out of the port. */
function emulate(
  [program = '', ...args]: readonly string[],
  timeoutS: number,
  show: ((chunk: Buffer) => void) | undefined,
): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'pipe'] })
    let late = false
    const timer = setTimeout(() => {
      late = true
      child.kill('SIGKILL')
    }, timeoutS * 1000)
    const parts: Buffer[] = []
    const errors: Buffer[] = []
    child.stdout.on('data', (chunk: Buffer) => {
      parts.push(chunk)
      show?.(chunk)
    })
    child.stderr.on('data', (chunk: Buffer) => errors.push(chunk))
    child.on('error', (error) => reject(new GuestError(`${program}: ${error.message}`)))
    child.on('close', (status) => {
      clearTimeout(timer)
      const output = Buffer.concat(parts).toString()
      if (status === 0 || late) resolve(output)
      else reject(new GuestError(`${program}: ${Buffer.concat(errors).toString().trim()}`))
    })
  })
}
