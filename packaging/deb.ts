/** `npm run deb [amd64] [arm64]`: the Debian package, with a Node.js of its own. The same to the bit each time. */
import { chmodSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { run } from './command.ts'
import { PackagingError } from './error.ts'
import { manualPage } from './manual.ts'
import { installModules, putAgent } from './rootfs.ts'
import { fetchNode } from './source.ts'
import { findTarget, type Target, targets } from './target.ts'
import { copyFile, copyTree, filesBelow, normalize } from './tree.ts'

const project = new URL('../..', import.meta.url).pathname
const built = new URL('..', import.meta.url).pathname
const about = JSON.parse(readFileSync(join(project, 'package.json'), 'utf8'))
const [home, documents, settings] = [
  'usr/lib/midonet',
  'usr/share/doc/midonet',
  'etc/midonet/midonet.json',
]

/** Files of the project, by their places in the package. */
const copied = {
  'DEBIAN/postinst': 'packaging/debian/postinst',
  'DEBIAN/prerm': 'packaging/debian/prerm',
  'DEBIAN/postrm': 'packaging/debian/postrm',
  'usr/lib/systemd/system/midonet.service': 'packaging/debian/midonet.service',
  [settings]: 'packaging/debian/settings.jsonc',
  [`${documents}/copyright`]: 'LICENSE',
  [`${documents}/README.md`]: 'README.md',
  [`${documents}/CHANGELOG.md`]: 'CHANGELOG.md',
}

/** Returns the package's file. @throws PackagingError */
function buildDeb(target: Target): string {
  const work = join(built, 'plugin-work', target.name)
  const root = join(work, 'deb')
  rmSync(root, { recursive: true, force: true })
  const modules = installModules(project, join(work, 'npm'), target)
  putAgent(join(root, home), { project, built, modules, target })
  const node = fetchNode(target, work)
  copyFile(node, join(root, home, 'node'))
  copyFile(join(node, '../../LICENSE'), join(root, documents, 'copyright.node'))
  for (const [to, from] of Object.entries(copied)) copyFile(join(project, from), join(root, to))
  for (const folder of ['docs', 'examples'])
    copyTree(join(project, folder), join(root, documents, folder), () => true)
  for (const [path, content] of Object.entries(madeFiles())) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), content)
  }
  writeFileSync(join(root, 'DEBIAN/control'), controlOf(target, root))
  normalize(
    root,
    (path) => /^(usr\/bin\/|usr\/lib\/cni\/|DEBIAN\/p)/.test(path) || path === `${home}/node`,
  )
  // It may hold etcd's password.
  chmodSync(join(root, settings), 0o600)
  const file = join(built, `midonet_${about.version}_${target.name}.deb`)
  const env = { SOURCE_DATE_EPOCH: process.env.SOURCE_DATE_EPOCH ?? '0' }
  run('dpkg-deb', ['--root-owner-group', '-Zgzip', '-z6', '--build', root, file], { env })
  return file
}

function madeFiles(): Readonly<Record<string, string | Buffer>> {
  const midonet = (...words: readonly string[]) =>
    run(process.execPath, [join(built, 'cli.js'), ...words])
  const starter = (name: string) =>
    `#!/bin/sh\nexec /${home}/node /${home}/${about.bin[name]} "$@"\n`
  return {
    ...Object.fromEntries(Object.keys(about.bin).map((name) => [`usr/bin/${name}`, starter(name)])),
    'usr/lib/cni/midonet-cni': starter('midonet-cni'),
    'usr/share/bash-completion/completions/midonet': midonet('completion', 'bash'),
    // Loaded at the first Tab, which is to complete already.
    'usr/share/zsh/vendor-completions/_midonet': `${midonet('completion', 'zsh')}_midonet "$@"\n`,
    'usr/share/fish/vendor_completions.d/midonet.fish': midonet('completion', 'fish'),
    'usr/share/man/man1/midonet.1.gz': gzipSync(
      manualPage(about.version, (...words) => midonet(...words, '--help')),
    ),
    'DEBIAN/conffiles': `/${settings}\n`,
  }
}

function controlOf({ name }: Target, root: string): string {
  const size = filesBelow(root).reduce((sum, path) => sum + statSync(join(root, path)).size, 0)
  return `Package: midonet
Version: ${about.version}
Architecture: ${name}
Maintainer: MidoNet for Docker <${process.env.DEBEMAIL ?? 'root@localhost'}>
Installed-Size: ${Math.ceil(size / 1024)}
Depends: libc6 (>= 2.36), libstdc++6, init-system-helpers, nftables, iptables
Suggests: docker.io | docker-ce, frr, iproute2
Section: net
Priority: optional
Description: virtual switches and routers for containers over any IP network
 A network driver for Docker and CNI with security groups, NAT, load balancing,
 BGP and gateways to hardware switches.
`
}

try {
  const names = process.argv.slice(2)
  for (const target of names.length === 0 ? targets : names.map(findTarget))
    console.log(buildDeb(target))
} catch (error) {
  if (!(error instanceof PackagingError)) throw error
  console.error(`deb: ${error.message}`)
  process.exitCode = 1
}
