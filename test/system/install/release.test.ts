/** `npm run release` in a clone, and the plugin that it builds. */

import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { about, project } from '../../../packaging/project.ts'
import { fixture } from '../../fixture.ts'
import { fitPlugin } from '../../lab/docker/built-plugin.ts'
import { registry, startRegistry } from '../../lab/docker/plugin-machine.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { cloneTree, run } from '../../lab/install/clone.ts'
import { cleanInstall, Gate } from '../../runner/gate.ts'
import { online } from '../../runner/isolation.ts'
import { gateShards } from '../../runner/job.ts'
import { requirementsOf, wholeShard } from '../../runner/request.ts'

const [version, name] = ['99.0.0', 'midonet:swarm']
const folder = join(tmpdir(), `midonet-release-${process.pid}`)
const first = join(folder, 'first')

function runOnline(cwd: string, script: string): string {
  const [program, args] = online(['sh', ['-ec', script]])
  return run(cwd, program, ...args)
}

test.after.always(() => rmSync(folder, { recursive: true, force: true }))

const release = `npm run --silent release ${version}`
const install = `cp -a ${project}node_modules .`

/** A clone with a clean commit that could be released, but for its test passes. */
function prepareClone(to: string): void {
  cloneTree(to)
  writeFileSync(`${to}/CHANGELOG.md`, '# Changelog\n\n## Unreleased\n')
  fitPlugin(to, 'plugin.json')
  run(to, 'sh', '-ec', `git commit -qam changes; ${install}`)
}

/** Records that the clone's commit is the candidate, and has passed everything. */
function recordPasses(clone: string): void {
  const gate = new Gate(clone)
  const commit = gate.start()
  for (const { id } of requirementsOf(gateShards.map(wholeShard))) gate.record(id, commit, true)
  gate.record(cleanInstall, commit, true)
}

/** Releases a clone in the folder `first`, and returns the checksums. */
const released = fixture(async () => {
  prepareClone(first)
  recordPasses(first)
  return runOnline(first, release)
})

test.serial('a release needs a clean tree, a pass of every job, and npm cit at its commit', (t) => {
  const clone = join(folder, 'untested')
  prepareClone(clone)
  const refusal = (before: string) => run(clone, 'sh', '-c', `${before}; ! ${release} 2>&1`)
  recordPasses(clone)
  t.regex(refusal('echo more >>README.md'), /has changes; commit them first/)
  t.regex(refusal('git commit -qam later'), /^This commit has no pass.*; run: npm cit\nmidonet: /)
  const gate = new Gate(clone)
  const later = gate.cleanCommit() ?? ''
  gate.record(cleanInstall, later, true)
  gate.record('faults/reboot', later, false)
  t.regex(
    refusal('true'),
    /^Jobs without a pass: 1 \(faults.reboot\); run: npm run test:gate\nmidonet: /,
  )
  t.is(run(clone, 'sh', '-c', 'git tag; git status --porcelain'), '')
})

test.serial(
  'a release is tagged, has its checksums and its bill, and is the same when built again elsewhere',
  async (t) => {
    t.timeout(29 * 60_000)
    const sums = await released()
    t.is(run(first, 'git', 'describe'), `v${version}\n`)
    t.regex(readFileSync(`${first}/CHANGELOG.md`, 'utf8'), /^## 99\.0\.0 — 2\d{3}-/m)
    t.is(
      run(`${first}/build/release`, 'sha256sum', '-c', 'SHA256SUMS').match(/99\.0\.0.*: OK/g)
        ?.length,
      7,
    )
    const bill = readFileSync(`${first}/build/release/midonet-${version}.cdx.json`, 'utf8')
    for (const part of ['npm/koffi@', 'npm/preact@', 'generic/node@24', 'deb/debian/nftables@'])
      t.true(bill.includes(`pkg:${part}`), part)
    for (const part of ['etcd@', 'golang-github-coreos-bbolt@'])
      t.true(bill.includes(`pkg:deb/debian/${part}`), part)
    t.false(bill.includes('pkg:npm/ava@'))
    // With what was downloaded: Debian's packages may change at any moment.
    const again = `git clone -q first tree; cd tree; mkdir build; cp -a ../first/build/plugin-work build; ${install}; ${release}`
    t.is(runOnline(folder, again), sums)
  },
)

test.serial("on arm64 the plugin's programs and native packages are those for it", async (t) => {
  t.timeout(29 * 60_000)
  await released()
  const root = `${first}/build/plugin-universal/rootfs`
  run(root, 'cp', '/usr/bin/qemu-aarch64-static', 'qemu')
  t.teardown(() => rmSync(`${root}/qemu`))
  const emulated = (...words: string[]) => run(root, 'chroot', '.', '/qemu', ...words)
  // The agent needs netlink, which this emulator lacks. The job arm64 runs it in a guest.
  const load = `const native = require('module').createRequire('/opt/midonet/build/main.js')
for (const name of ${JSON.stringify(Object.keys(about().dependencies))}) native(name)
console.log(process.arch, fs.existsSync('/usr/local'))`
  t.is(emulated('/usr/bin/node', '-e', load), 'arm64 false\n')
  t.regex(emulated('/usr/sbin/iptables-legacy', '--version'), /^iptables v1/)
  t.regex(emulated('/opt/midonet/libexec/arm64/etcd', '--version'), /^etcd Version: 3\.5/)
})

test.serial(
  'the plugin for both architectures is pushed, installed, and has the version',
  async (t) => {
    t.timeout(29 * 60_000)
    await released()
    const engine = await Engine.startBare()
    t.teardown(() => engine.close())
    await startRegistry(engine)
    const reference = `${registry}/midonet:${version}`
    const pushed = await engine.run(
      process.execPath,
      `${first}/build/packaging/build.js`,
      reference,
    )
    t.is(pushed.code, 0, pushed.stderr)
    await engine.mustDocker(
      'plugin',
      'install',
      '--grant-all-permissions',
      '--alias',
      name,
      reference,
    )
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
    await engine.sleeper('one', 'red')
    t.true(await engine.reaches('one', outsideAddress))
    t.is(
      (await engine.run('/var/lib/midonet/midonet', 'version')).stdout,
      `midonet ${version}, agent ${version}\n`,
    )
  },
)
