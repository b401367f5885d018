/** `npm run deb [amd64] [arm64]`: the reproducible Debian package, which bundles Node.js and etcd. */
import {
  chmodSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { basename, join } from 'node:path'
import { loadProgram } from '../cli/midonet/main.ts'
import { run, runAsProgram } from './command.ts'
import { documents, npmComponents, putNode, writeComponents } from './components.ts'
import { compress, documentsOf, maintainer, packDeb, writeFiles } from './dpkg.ts'
import { glibcOf, isTooNew } from './elf.ts'
import { PackagingError } from './error.ts'
import { fetchEtcd, putEtcd } from './etcd.ts'
import { manualPage } from './manual.ts'
import { type BuildOptions, parseWords } from './options.ts'
import { about, built, cache, project } from './project.ts'
import { putAgent } from './rootfs.ts'
import { fetchModules, fetchNode } from './source.ts'
import { findTarget, type Target, targets } from './target.ts'
import { copyFile, copyTree, filesBelow, normalize } from './tree.ts'
import { unmanagedFiles } from './unmanaged.ts'

const program = await loadProgram()

const home = 'usr/lib/midonet'
const settings = 'etc/midonet/midonet.json'
/** AppArmor's profiles of FRR include this folder. */
const frrRules = 'etc/apparmor.d/abstractions/frr.d/midonet'

/** Project files, keyed by their path in the package. */
const copied = {
  'DEBIAN/postinst': 'packaging/debian/postinst',
  'DEBIAN/prerm': 'packaging/debian/prerm',
  'DEBIAN/postrm': 'packaging/debian/postrm',
  'usr/lib/systemd/system/midonet.service': 'packaging/debian/midonet.service',
  [settings]: 'packaging/debian/settings.jsonc',
  [frrRules]: 'packaging/debian/apparmor-frr',
  'usr/share/lintian/overrides/midonet': 'packaging/debian/lintian-overrides',
  [`${documents}/README.md`]: 'README.md',
  [`${documents}/CHANGELOG.md`]: 'CHANGELOG.md',
}

const bundled = `
The package includes other software. README.components leads to its notices and
its sources.
`

/** Builds the package in the folder `to` and returns its path. @throws PackagingError */
export function buildDeb(target: Target, to: string = built, options: BuildOptions = {}): string {
  const name = `midonet_${about().version}_${target.name}.deb`
  mkdirSync(to, { recursive: true })
  // Builds may run at the same time, so each has its own folder, and publishes only a complete file.
  const work = mkdtempSync(join(to, 'deb-'))
  try {
    const root = join(work, 'root')
    fill(root, target, options)
    renameSync(packDeb(root, join(work, name)), join(to, name))
    return join(to, name)
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
}

function fill(root: string, target: Target, { isRelease = false, omitsEtcd }: BuildOptions): void {
  const etcd = omitsEtcd ? undefined : fetchEtcd(target, isRelease)
  const modules = fetchModules(target)
  putAgent(join(root, home), { project, built, modules, target })
  writeComponents(root, target, [
    putNode(fetchNode(target), root, `${home}/node`),
    ...npmComponents(root, home),
    ...(etcd === undefined ? [] : putEtcd(etcd, { root, home, documents }, target)),
  ])
  if (omitsEtcd)
    copyFile(join(project, 'packaging/debian/preinst-without-etcd'), join(root, 'DEBIAN/preinst'))
  for (const [path, from] of Object.entries(copied)) copyFile(join(project, from), join(root, path))
  for (const folder of ['docs', 'examples'])
    copyTree(join(project, folder), join(root, documents, folder), () => true)
  writeFiles(root, madeFiles())
  writeFileSync(join(root, 'DEBIAN/control'), controlOf(target, root))
  normalize(
    root,
    (path) =>
      /^(usr\/bin\/|usr\/lib\/(cni|midonet\/libexec)\/|DEBIAN\/p)/.test(path) ||
      path === `${home}/node`,
  )
  // The settings may contain the etcd password.
  chmodSync(join(root, settings), 0o600)
}

function madeFiles(): Readonly<Record<string, string | Buffer>> {
  const midonet = (...words: readonly string[]) =>
    run(process.execPath, [join(built, 'bundle/cli.js'), ...words])
  const starter = (name: string) =>
    `#!/bin/sh\nexec /${home}/node /${home}/build/${basename(about().bin[name] ?? '')} "$@"\n`
  return {
    ...Object.fromEntries(
      Object.keys(about().bin).map((name) => [`usr/bin/${name}`, starter(name)]),
    ),
    ...unmanagedFiles,
    ...documentsOf('midonet', bundled),
    'usr/lib/cni/midonet-cni': starter('midonet-cni'),
    'usr/share/bash-completion/completions/midonet': midonet('completion', 'bash'),
    // zsh loads the file at the first Tab, which must already complete.
    'usr/share/zsh/vendor-completions/_midonet': `${midonet('completion', 'zsh')}_midonet "$@"\n`,
    'usr/share/fish/vendor_completions.d/midonet.fish': midonet('completion', 'fish'),
    'usr/share/man/man1/midonet.1.gz': compress(manualPage(program, about().version)),
    'DEBIAN/conffiles': `/${frrRules}\n/${settings}\n`,
  }
}

function controlOf({ name }: Target, root: string): string {
  const files = filesBelow(root).map((path) => join(root, path))
  const size = files.reduce((sum, file) => sum + statSync(file).size, 0)
  const glibc = glibcOf(files)
  if (isTooNew(glibc))
    throw new PackagingError(
      'INVALID',
      `a bundled program needs glibc ${glibc}, which a supported system lacks; remove ${cache} and build again`,
    )
  return `Package: midonet
Version: ${about().version}
Architecture: ${name}
Maintainer: ${maintainer}
Installed-Size: ${Math.ceil(size / 1024)}
Depends: libc6 (>= ${glibc}), libstdc++6, init-system-helpers (>= 1.54), nftables, iptables, passwd
Suggests: docker.io | docker-ce, frr, iproute2
Section: net
Priority: optional
Description: virtual switches and routers for containers over any IP network
 A network driver for Docker and CNI with security groups, NAT, load balancing,
 BGP and gateways to hardware switches.
`
}

await runAsProgram(import.meta.url, (words) => {
  const { names, options } = parseWords(words)
  for (const target of names.length === 0 ? targets : names.map(findTarget))
    console.log(buildDeb(target, built, options))
})
