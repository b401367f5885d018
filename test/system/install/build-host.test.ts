/** The build with the apt settings of other hosts. Their proxy is a mock, which serves every archive. */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, symlinkSync, utimesSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import test from 'ava'
import { project } from '../../../packaging/project.ts'
import { fetchNode } from '../../../packaging/source.ts'
import { nativeTarget } from '../../../packaging/target.ts'
import { filesBelow } from '../../../packaging/tree.ts'
import { firstMirrorOf } from '../../downloads/package-root.ts'
import { type BuildHost, MockArchives } from '../../lab/install/mock-archive.ts'

const archives = new MockArchives()
const debianAt = (path: string, securityPath?: string) => [
  ...['bookworm', 'trixie', 'forky'].map((suite) => ({ path, suite, origin: 'Debian' })),
  ...['bookworm-security', 'trixie-security'].flatMap((suite) =>
    securityPath === undefined
      ? []
      : {
          path: securityPath,
          suite,
          origin: 'Debian',
          label: 'Debian-Security',
          version: '3.5.99-2',
        },
  ),
]
test.before(() =>
  archives.start([
    ...debianAt('deb.debian.org/debian', 'deb.debian.org/debian-security'),
    ...debianAt('cloud.test/a', 'cloud.test/b'),
    ...debianAt('company.test/mirror'),
    { path: 'vendor.test/debian', suite: 'any', origin: 'Vendor' },
    { path: 'ubuntu.test/ubuntu', suite: 'jammy', origin: 'Ubuntu' },
  ]),
)
test.after.always(() => archives.close())

const cloudImage = {
  'mirrors/debian.list': '# The nearest mirror\nhttp://cloud.test/a\n',
  'mirrors/debian-security.list': 'http://cloud.test/b\n',
  'sources.list.d/a-vendor.list': 'deb http://vendor.test/debian any main\n',
  'sources.list.d/debian.sources': `Types: deb
URIs: mirror+file://@/mirrors/debian-security.list\nSuites: bookworm-security\nComponents: main\n
Types: deb\nURIs: mirror+file://@/mirrors/debian.list\nSuites: bookworm\nComponents: main\n`,
}
const ubuntu = {
  'sources.list': 'deb http://ubuntu.test/ubuntu jammy main\n',
  'apt.conf.d/release': 'APT::Default-Release "jammy";\n',
}

const newFolder = () => mkdtempSync(join(archives.folder, 'work-'))
const requestedArchives = () => [
  ...new Set(archives.requests.flatMap((url) => /^http:\/\/(.*)\/dists\//.exec(url)?.[1] ?? [])),
]

/** Returns the command that prints an expression, in which `it` is a module of the build. */
function evaluate(module: string, expression: string): readonly string[] {
  const url = new URL(`../../../packaging/${module}.js`, import.meta.url)
  const script = `import * as it from '${url}'
    try { console.log(String(${expression})) } catch (error) { console.error(error.message); process.exit(1) }`
  return [process.execPath, '--input-type=module', '-e', script]
}

/** Downloads a package as the plugin's build does. */
function download(host: BuildHost, env: NodeJS.ProcessEnv = {}) {
  const source = JSON.stringify({ suite: 'trixie', withSecurity: true })
  return host(
    evaluate('apt', `it.downloadPackages('${newFolder()}', ${source}, ['etcd-server'])`),
    env,
  )
}

for (const [name, files, archive] of [
  ["Debian's cloud image beside a vendor's archive", cloudImage, 'cloud.test/a'],
  ['Ubuntu', ubuntu, 'deb.debian.org/debian'],
] as const)
  test.serial(`the Debian package builds on ${name}, and suits Ubuntu 22.04`, async (t) => {
    t.timeout(5 * 60_000)
    const host = await archives.host(files)
    const [cache, root] = [newFolder(), newFolder()]
    const node = dirname(dirname(dirname(fetchNode(nativeTarget()))))
    mkdirSync(join(cache, 'midonet'))
    symlinkSync(node, join(cache, 'midonet', basename(node)))
    const build = `it.buildDeb(${JSON.stringify(nativeTarget())}, '${newFolder()}')`
    const { isOk, output } = await host(evaluate('deb', build), { XDG_CACHE_HOME: cache })
    t.true(isOk, output)
    t.deepEqual(requestedArchives(), [archive])
    execFileSync('dpkg-deb', ['--raw-extract', output.trim(), root])
    const read = (path: string) => readFileSync(join(root, path), 'utf8')
    t.is(read('usr/share/doc/midonet/notices/etcd-server'), `From ${archive} forky\n`)
    t.regex(read('etc/apparmor.d/abstractions/frr.d/midonet'), /midonet\/bgp/)
    // objdump reads the symbols themselves, whereas the build reads the table of versions.
    const programs = filesBelow(root).filter((path) => /^usr\/lib\/.*(\/etcd|[/.]node)$/.test(path))
    const symbols = execFileSync('objdump', ['-T', ...programs], { cwd: root, maxBuffer: 2 ** 26 })
    const minors = new Set(symbols.toString().match(/(?<=GLIBC_2\.)\d+/g))
    const needed = Math.max(...[...minors].map(Number))
    t.true(needed <= 35)
    t.true(read('DEBIAN/control').includes(`libc6 (>= 2.${needed})`), read('DEBIAN/control'))
  })

test.serial(
  "security updates come from the variable, the host's archive, or Debian's",
  async (t) => {
    const company = {
      'sources.list': 'deb http://company.test/mirror bookworm main\n',
      'preferences.d/pin': 'Package: *\nPin: release l=Debian-Security\nPin-Priority: -1\n',
    }
    const given = {
      DEBIAN_ARCHIVE: 'http://company.test/mirror',
      DEBIAN_SECURITY_ARCHIVE: 'http://deb.debian.org/debian-security',
    }
    for (const [files, env, expected] of [
      [cloudImage, {}, ['cloud.test/a', 'cloud.test/b']],
      [ubuntu, {}, ['deb.debian.org/debian', 'deb.debian.org/debian-security']],
      [company, {}, ['company.test/mirror', 'deb.debian.org/debian-security']],
      [cloudImage, given, ['company.test/mirror', 'deb.debian.org/debian-security']],
    ] as const) {
      const { output } = await download(await archives.host(files), env)
      t.regex(output, /etcd-server_3\.5\.99-2_\w+\.deb\n$/)
      t.deepEqual(requestedArchives().sort(), [...expected])
    }
  },
)

test.serial('the build fails with a remedy if it cannot get or verify the packages', async (t) => {
  const host = await archives.host({
    ...ubuntu,
    'apt.conf.d/lax':
      'Acquire::AllowInsecureRepositories "1"; APT::Get::AllowUnauthenticated "1";\n',
  })
  for (const [env, message] of [
    [
      { DEBIAN_SECURITY_ARCHIVE: 'http://company.test/mirror' },
      /trixie-security.*DEBIAN_SECURITY_ARCHIVE/s,
    ],
    [{ DEBIAN_ARCHIVE: 'company.test' }, /DEBIAN_ARCHIVE is not a valid address/],
    [{ DEBIAN_KEYRING: '/absent.gpg' }, /does not exist.*apt-get install debian-archive-keyring/],
    // Debian's real keyring lacks the key of the mock.
    [
      { DEBIAN_KEYRING: '' },
      /cannot verify Debian trixie, and may be outdated; install the current/,
    ],
  ] as const) {
    const { isOk, output } = await download(host, env)
    t.false(isOk, JSON.stringify(env))
    t.regex(output, message)
  }
  t.false(archives.requests.some((url) => url.endsWith('.deb')))
})

test.serial("the build runs none of the host's hooks", async (t) => {
  const sign = join(newFolder(), 'ran')
  const hook = `APT::Update::Post-Invoke { "echo >>${sign}"; };\n`
  t.true((await download(await archives.host({ ...ubuntu, 'apt.conf.d/hook': hook }))).isOk)
  t.is(readFileSync(sign, 'utf8'), '\n', "only the host's own update has run it")
})

test.serial('old downloads are reported', async (t) => {
  const host = await archives.host(ubuntu)
  const folder = join(newFolder(), 'packages')
  const reuse = async () =>
    (await host(evaluate('source', `it.downloadOnce('${folder}', () => {})`))).output
  t.notRegex(await reuse(), /warning/)
  utimesSync(folder, 0, 0)
  t.regex(await reuse(), /are from 1970-01-01, and may lack security updates; remove the folder/)
})

test.serial("a bare test machine gets a cloud image's mirror", async (t) => {
  const { output } = await (await archives.host(cloudImage))(evaluate('apt', 'it.debianArchive()'))
  t.is(firstMirrorOf(output.trim()), 'http://cloud.test/a')
})

test.serial('a host without apt is rejected before anything is compiled', (t) => {
  const { scripts } = JSON.parse(readFileSync(join(project, 'package.json'), 'utf8'))
  for (const name of ['deb', 'plugin', 'release']) {
    const options = { cwd: project, env: { PATH: newFolder() }, encoding: 'utf8' } as const
    const { status, stderr } = spawnSync('/bin/sh', ['-c', scripts[name]], options)
    t.is(status, 1)
    t.regex(stderr, /^midonet: the packages are built with apt.*on Debian or Ubuntu[^\n]*\n$/)
  }
})
