/** The contents of the Debian package, and its variant for the day on which Debian has no suitable etcd. */
import { execFile, execFileSync, spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test from 'ava'
import { buildDeb } from '../../../packaging/deb.ts'
import { writeFiles } from '../../../packaging/dpkg.ts'
import { downloadEtcd } from '../../../packaging/etcd.ts'
import { nativeTarget } from '../../../packaging/target.ts'
import { assertNotices } from '../../lab/install/notices.ts'

const folder = mkdtempSync(join(tmpdir(), 'midonet-deb-'))
test.after.always(() => rmSync(folder, { recursive: true }))

test.serial('every file of the Debian package has its notice, version and source', (t) => {
  const root = join(folder, 'contents')
  execFileSync('dpkg-deb', ['-x', buildDeb(nativeTarget(), folder), root])
  assertNotices(t, root)
})

test.serial('two builds at the same time do not mix their files', async (t) => {
  const urlOf = (name: string) => new URL(`../../../packaging/${name}.js`, import.meta.url).href
  const hasEtcd = async (omitsEtcd: boolean) => {
    const to = mkdtempSync(join(folder, 'parallel-'))
    const script = `import { buildDeb } from '${urlOf('deb')}'
      import { nativeTarget } from '${urlOf('target')}'
      console.log(buildDeb(nativeTarget(), '${to}', { omitsEtcd: ${omitsEtcd} }))`
    const words = ['--input-type=module', '-e', script]
    const { stdout } = await promisify(execFile)(process.execPath, words)
    return /\/etcd$/m.test(execFileSync('dpkg-deb', ['-c', stdout.trim()], { encoding: 'utf8' }))
  }
  t.deepEqual(await Promise.all([hasEtcd(false), hasEtcd(true)]), [true, false])
})

test.serial('without a suitable etcd, the build names the flag', (t) => {
  t.throws(() => downloadEtcd(join(folder, 'etcd'), nativeTarget(), ['bookworm']), {
    message: /Debian bookworm has 3\.4\..* -- --without-etcd$/,
  })
})

test.serial(
  'a package without etcd installs on a single host, and not on a member of a cluster',
  (t) => {
    const file = buildDeb(nativeTarget(), folder, { omitsEtcd: true })
    const unpack = (files: Record<string, string>) => {
      const root = mkdtempSync(join(folder, 'host-'))
      mkdirSync(join(root, 'var/lib/dpkg'), { recursive: true })
      writeFiles(root, files)
      const words = [
        `--root=${root}`,
        '--log=/dev/null',
        '--force-script-chrootless',
        '--unpack',
        file,
      ]
      return {
        ...spawnSync('dpkg', words, { encoding: 'utf8' }),
        home: join(root, 'usr/lib/midonet'),
      }
    }
    for (const files of [
      { 'var/lib/midonet/cluster/cluster.json': '{}' },
      {
        'srv/a b/cluster/cluster.json': '{}',
        'etc/midonet/midonet.json': '{ "stateDir": "/srv/a b" }',
      },
    ]) {
      const { status, stderr, home } = unpack(files)
      t.regex(stderr, /member of a cluster.*midonet cluster leave/s)
      t.deepEqual([status, existsSync(home)], [1, false])
    }
    const { status, stderr, home } = unpack({})
    t.is(status, 0, stderr)
    t.false(existsSync(join(home, 'libexec')))
    t.regex(
      execFileSync(join(home, 'node'), [join(home, 'build/cli.js'), '--version']).toString(),
      /\d\.\d/,
    )
  },
)
