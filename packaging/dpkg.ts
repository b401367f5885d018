/** Code shared by the Debian packages. */
import { run } from './command.ts'
import { sourceDate } from './project.ts'

/** The Maintainer field of the control files. */
export const maintainer = `MidoNet for Docker <${process.env.DEBEMAIL ?? 'root@localhost'}>`

/** Packs a folder into `file` reproducibly and returns `file`. @throws PackagingError */
export function packDeb(root: string, file: string): string {
  const env = { SOURCE_DATE_EPOCH: `${sourceDate()}` }
  run('dpkg-deb', ['--root-owner-group', '-Zgzip', '-z6', '--build', root, file], { env })
  return file
}
