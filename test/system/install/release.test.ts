/** `npm run release` in a clone, and its plugin in place of the last released one. Part of the long run. */

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { project } from '../../../packaging/project.ts'
import { fitPlugin } from '../../lab/built-plugin.ts'
import { cloneTree, run } from '../../lab/clone.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { Pings, registry, startRegistry } from '../../lab/plugin-machine.ts'
import { online } from '../../runner/isolation.ts'

const [released, version, name] = ['544a776', '99.0.0', 'midonet:swarm']
const folder = join(tmpdir(), `midonet-release-${process.pid}`)
const tree = join(folder, 'tree')

function runOnline(cwd: string, script: string): string {
  const [program, args] = online(['sh', ['-ec', script]])
  return run(cwd, program, ...args)
}

test.after.always(() => rmSync(folder, { recursive: true, force: true }))

test.serial(
  'a release is tagged, has its checksums and its bill, and is the same when built again elsewhere',
  (t) => {
    t.timeout(29 * 60_000)
    const first = join(folder, 'first')
    cloneTree(first)
    writeFileSync(`${first}/CHANGELOG.md`, '# Changelog\n\n## Unreleased\n')
    fitPlugin(first, 'plugin.json')
    const release = `npm run --silent release ${version}`
    const install = `cp -al ${project}node_modules .`
    t.regex(
      runOnline(first, `${install}; ${release} 2>&1 || true`),
      /has changes; commit them first/,
    )
    const sums = runOnline(first, `git commit -qam changes; ${release}`)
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
    t.false(bill.includes('pkg:npm/ava@'))
    // With what was downloaded: Debian's packages may change at any moment.
    const again = `git clone -q first tree; cd tree; mkdir build; mv ../first/build/plugin-work build; ${install}; ${release}`
    t.is(runOnline(folder, again), sums)
  },
)

test.serial("on arm64 the plugin's programs and native packages are those for it", (t) => {
  const root = `${tree}/build/plugin-universal/rootfs`
  run(root, 'cp', '/usr/bin/qemu-aarch64-static', 'qemu')
  const emulated = (...words: string[]) => run(root, 'chroot', '.', '/qemu', ...words)
  const load =
    "import('/opt/midonet/build/agent/run.js').then(() => console.log(process.arch, fs.existsSync('/usr/local')))"
  t.is(emulated('/usr/bin/node', '-e', load), 'arm64 false\n')
  t.regex(emulated('/usr/sbin/iptables-legacy', '--version'), /^iptables v1/)
})

test.serial(
  `the plugin of ${released} is upgraded to it under traffic, by one tag for both architectures`,
  async (t) => {
    t.timeout(29 * 60_000)
    const old = mkdtempSync(join(folder, 'released-'))
    runOnline(
      old,
      `git -C ${project} archive ${released} | tar -x; npm ci --ignore-scripts; npm run plugin -- ${process.arch}`,
    )
    const engine = await Engine.startBare()
    t.teardown(() => engine.close())
    await startRegistry(engine)
    const reference = `${registry}/midonet:${version}`
    const pushed = await engine.run(process.execPath, `${tree}/build/packaging/build.js`, reference)
    t.is(pushed.code, 0, pushed.stderr)
    const plugin = (...words: string[]) => engine.mustDocker('plugin', ...words)
    await plugin('create', name, `${old}/build/plugin`)
    await plugin('enable', name)
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
    for (const one of ['one', 'two']) await engine.sleeper(one, 'red')
    const address = await engine.address('two', 'red')
    t.true(await engine.reaches('one', address))
    const pings = await Pings.begin(engine, 'one', address)
    await plugin('disable', '--force', name)
    await plugin('upgrade', '--skip-remote-check', '--grant-all-permissions', name, reference)
    await plugin('enable', name)
    await engine.sleeper('three', 'red')
    t.deepEqual((await pings.end()).lost, [])
    for (const to of [address, outsideAddress]) t.true(await engine.reaches('three', to))
    t.is(
      (await engine.run('/var/lib/midonet/midonet', 'version')).stdout,
      `midonet ${version}, agent ${version}\n`,
    )
  },
)
