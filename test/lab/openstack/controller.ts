/**
 * Debian's OpenStack packages in a separate root, in the test's network namespace. All files and processes
 * there end with the test. `MIDONET_TEST_OPENSTACK=trixie` selects another release.
 */

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { buildOpenStack } from '../../../packaging/openstack.ts'
import { built, project } from '../../../packaging/project.ts'
import { downloaded, type Suite } from '../../downloads/catalog.ts'
import { servicesUrl } from './services.ts'

export const suite = (process.env.MIDONET_TEST_OPENSTACK ?? 'bookworm') as Suite
/** The timeout of a script. */
export const commandMs = 90 * 60_000

const env = {
  ...{ PATH: '/usr/local/bin:/usr/sbin:/usr/bin', HOME: '/root', LANG: 'C.UTF-8' },
  ...{ OS_AUTH_URL: `${servicesUrl}/v3`, OS_USERNAME: 'admin', OS_PROJECT_NAME: 'admin' },
  ...{ OS_PASSWORD: 'any', OS_DEFAULT_DOMAIN: 'default', SERVICES: servicesUrl },
}

/** Mounts the project at /project and the host's /proc at /outer. */
const setUp = String.raw`set -e
cd $1
mkdir layer root
mount -t tmpfs none layer
mkdir layer/upper layer/work
mount -t overlay -o lowerdir=$2,upperdir=layer/upper,workdir=layer/work none root
mkdir -p root/outer root/project root/before root/etc/midonet
cp *.deb root/root/
cd root
touch usr/local/bin/node
mount --bind ${process.execPath} usr/local/bin/node
mount --bind -o ro ${project} project
mount --bind /proc outer
mount -t proc none proc
mount --rbind /sys sys
mount --rbind /dev dev
printf '#!/bin/sh\nexec node /project/${built.slice(project.length)}cli/mm-ctl.js "$@"\n' >usr/local/bin/mm-ctl
cp project/test/openstack/systemctl usr/local/bin/
chmod 755 usr/local/bin/mm-ctl
pivot_root . before
umount -l /before
echo ready
while read -r _; do :; done`

export class Controller {
  readonly #dir: string
  readonly #first: ChildProcess
  readonly #pid: string

  private constructor(dir: string, first: ChildProcess) {
    this.#dir = dir
    this.#first = first
    this.#pid = readFileSync(`/proc/${first.pid}/task/${first.pid}/children`, 'utf8').trim()
  }

  /** Creates the controller with the driver package in /root. Nothing is installed or started yet. */
  static async open(): Promise<Controller> {
    const root = downloaded(`openstack-${suite}`)
    const dir = mkdtempSync(join(tmpdir(), 'midonet-controller-'))
    buildOpenStack(dir)
    const words = [
      '--mount',
      '--pid',
      '--fork',
      '--kill-child',
      'bash',
      '--norc',
      '-c',
      setUp,
      'controller',
      dir,
      root,
    ]
    const first = spawn('unshare', words, { env, stdio: ['pipe', 'pipe', 'inherit'] })
    await once(first.stdout, 'data', { signal: AbortSignal.timeout(60_000) })
    return new Controller(dir, first)
  }

  /** Returns the path by which this process reaches a file of the controller. */
  file(path: string): string {
    return `/proc/${this.#pid}/root${path}`
  }

  /** Runs a script in /root, in the network namespace of the process `network`. Rejects if it fails. */
  async sh(script: string, network = process.pid): Promise<string> {
    const enter = ['-t', this.#pid, '-m', '-p', `--net=/proc/${network}/ns/net`]
    const options = { env, maxBuffer: 1 << 26, timeout: commandMs }
    const words = [...enter, 'sh', '-ec', `cd; exec </dev/null; ${script}`]
    return (await promisify(execFile)('nsenter', words, options)).stdout
  }

  /** Returns the errors in the service logs. */
  log(): Promise<string> {
    return this.sh(
      "cat /var/log/*.out /var/log/neutron/* | grep -aE 'ERROR|CRITICAL|Error|WARNING midonet_' | grep -vE 'Failed to bind| INFO ' | tail -n 25 | cut -c 1-300",
    )
  }

  async close(): Promise<void> {
    this.#first.stdin?.end()
    if (this.#first.exitCode === null) await once(this.#first, 'exit')
    rmSync(this.#dir, { recursive: true, force: true })
  }
}
