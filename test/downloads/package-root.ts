/**
 * Programs of other Debian releases: packages and their dependencies in a folder that serves as a root
 * for `chroot`. Nothing of them is installed on this machine.
 */
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { debianArchive, downloadPackages } from '../../packaging/apt.ts'
import { run } from '../../packaging/command.ts'
import { installPackages } from './packages.ts'

const tools = ['bash', 'busybox-static', 'coreutils', 'kmod', 'procps']

/** Unpacks packages of a suite, a shell and basic tools into `root`. @throws PackagingError */
export function unpackRoot(
  root: string,
  suite: string,
  packages: readonly string[],
  architecture?: string,
): void {
  const work = `${root}/.apt`
  const files = downloadPackages(work, { suite, ...(architecture && { architecture }) }, [
    ...packages,
    ...tools,
  ])
  for (const folder of ['bin', 'sbin', 'lib', 'lib64']) {
    mkdirSync(`${root}/usr/${folder}`, { recursive: true })
    symlinkSync(`usr/${folder}`, `${root}/${folder}`)
  }
  for (const file of files) {
    const script = 'dpkg-deb --fsys-tarfile "$1" | tar -C "$2" -x --keep-directory-symlink'
    run('sh', ['-c', script, 'sh', file, root])
  }
  // The packages' maintainer scripts would make these links.
  for (const name of ['iptables', 'ip6tables'])
    for (const end of ['', '-save', '-restore']) {
      if (!existsSync(`${root}/usr/sbin/xtables-nft-multi`)) continue
      rmSync(`${root}/usr/sbin/${name}${end}`, { force: true })
      symlinkSync('xtables-nft-multi', `${root}/usr/sbin/${name}${end}`)
    }
  rmSync(work, { recursive: true })
}

/** Installs a minimal Debian with the packages into `root`, which takes minutes. @throws PackagingError */
export function installRoot(root: string, suite: string, packages: readonly string[]): void {
  installPackages(['mmdebstrap'])
  // The archive is this machine's, and so is the rule for how old its lists may be.
  const expiry = run('apt-config', ['dump', 'Acquire::Check-Valid-Until']).trim()
  const options = [
    ...['--quiet', '--variant=minbase', '--format=directory', '--dpkgopt=force-unsafe-io'],
    `--include=${packages.join()}`,
    ...(expiry === '' ? [] : [`--aptopt=${expiry}`]),
  ]
  run('mmdebstrap', [...options, suite, root, firstMirrorOf(debianArchive())])
}

/** The new root keeps the address, but lacks the host's list of mirrors. */
export function firstMirrorOf(archive: string): string {
  const [, list] = /^mirror\+file:(.*?)\/?$/.exec(archive) ?? []
  return (list && /^[^#\s]+/m.exec(readFileSync(list, 'utf8'))?.[0]) || archive
}
