/**
 * A minimal Debian system in a container with a private network. While it is online, it reaches the package
 * registries through the test host's network and settings.
 */

import assert from 'node:assert/strict'
import { type ChildProcess, execFile, execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { downloaded, type Suite } from '../../downloads/catalog.ts'
import { waitFor } from '../../wait.ts'
import { removeCgroups } from '../cgroups.ts'

const authorities = '/usr/local/share/outer-authorities.pem'
/** Two systemd instances in one control group would stop each other's services. */
const inOwnGroup = `for top in $(awk '$3 == "cgroup2" || /name=systemd/ { print $2 }' /proc/mounts); do
  mkdir $top/$0 && echo $$ >$top/$0/cgroup.procs
done; exec "$@"`
/** Docker creates control groups below those of the container. */
const forDocker = `for one in $(awk '$3 ~ /^cgroup/ { print $2 }' /proc/mounts); do mount -o remount,bind,rw $one; done
mkdir -p /run/whole-proc /run/whole-sys; mount -t proc none /run/whole-proc; mount -t sysfs -o ro none /run/whole-sys`

export class BareMachine {
  /** The root directory of the container. */
  readonly root = mkdtempSync(join(tmpdir(), 'midonet-bare-'))
  readonly #registry = execFileSync('npm', ['config', 'get', 'registry'], {
    encoding: 'utf8',
  }).trim()
  #container: ChildProcess | undefined
  #network: ChildProcess | undefined

  /** Boots the container and connects it to the network. */
  async start(suite: Suite, init: 'systemd' | 'none'): Promise<void> {
    execFileSync('cp', [
      '-aT',
      downloaded(`${init === 'none' ? 'bare' : init}-${suite}`),
      this.root,
    ])
    cpSync('/etc/ssl/certs/ca-certificates.crt', `${this.root}${authorities}`)
    writeFileSync(
      `${this.root}/etc/apt/apt.conf.d/outer`,
      `Acquire::https::CaInfo "${authorities}";\n`,
    )
    writeFileSync(`${this.root}/etc/resolv.conf`, 'nameserver 10.0.2.3\n')
    const alone = [
      '--register=no',
      '--keep-unit',
      '--private-network',
      '--console=passive',
      '--quiet',
    ]
    const rights = ['--capability=all', '--system-call-filter=bpf @keyring']
    const first =
      init === 'systemd' ? ['--boot'] : ['--as-pid2', '--kill-signal=SIGKILL', 'sleep', 'infinity']
    const words = ['systemd-nspawn', '-D', this.root, ...alone, ...rights, ...first]
    this.#container = spawn('sh', ['-c', inOwnGroup, basename(this.root), ...words], {
      stdio: 'ignore',
    })
    await waitFor('the container to boot', () => this.#isInside, true, 60_000)
    if (init === 'systemd')
      await waitFor(
        'systemd',
        () => this.sh('systemctl is-system-running'),
        /^(running|degraded)/,
        60_000,
      )
    assert.equal(await this.sh(forDocker), '')
    const outer = `--net=${process.env.TEST_MACHINE_NETWORK ?? '/proc/self/ns/net'}`
    const link = [
      '--configure',
      '--disable-host-loopback',
      '--mtu=65520',
      '--exit-fd=0',
      this.pid,
      'outer0',
    ]
    this.#network = spawn('nsenter', [outer, 'slirp4netns', ...link], {
      stdio: ['pipe', 'ignore', 'ignore'],
    })
    await waitFor('a route to the registries', () => this.sh('cat /proc/net/route'), /outer0/)
  }

  /** The PID of the container's first process. */
  get pid(): string {
    const pid = this.#container?.pid
    return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim()
  }

  /**
   * During boot, the first process still has the test host's root directory. Before it, the only child is a helper of
   * systemd-nspawn, which also enters the container's root directory, but is not PID 1 there.
   */
  get #isInside(): boolean {
    const { pid } = this
    return (
      /^\d+$/.test(pid) &&
      spawnSync('grep', ['-qP', '^NSpid:.*\\t1$', `/proc/${pid}/status`]).status === 0 &&
      existsSync(`/proc/${pid}/root${authorities}`) &&
      existsSync(`/proc/${pid}/root/proc/1`)
    )
  }

  /** Runs a script in /root and returns its output, followed by `(failed)` if it fails. */
  sh(script: string): Promise<string> {
    const env = {
      ...{
        PATH: '/usr/local/bin:/usr/sbin:/usr/bin',
        HOME: '/root',
        DEBIAN_FRONTEND: 'noninteractive',
      },
      ...{ NODE_EXTRA_CA_CERTS: authorities, npm_config_registry: this.#registry },
    }
    const words = ['-t', this.pid, '--all', 'sh', '-ec', `cd; exec </dev/null 2>&1; ${script}`]
    return new Promise((resolve) => {
      execFile(
        'nsenter',
        words,
        { env, timeout: 20 * 60_000, maxBuffer: 1 << 24 },
        (error, output, stderr) => resolve(error === null ? output : `${output}${stderr}(failed)`),
      )
    })
  }

  async goOffline(): Promise<void> {
    if (this.#network?.kill()) await once(this.#network, 'exit')
  }

  async close(): Promise<void> {
    await this.goOffline()
    if (this.#container?.kill()) await once(this.#container, 'exit')
    removeCgroups(basename(this.root))
    rmSync(this.root, { recursive: true })
  }
}
