/** What our Debian packages share. */
import { run } from './command.ts'
import { sourceDate } from './project.ts'

export const maintainer = `MidoNet for Docker <${process.env.DEBEMAIL ?? 'root@localhost'}>`

/** Packs a folder into `file`, the same to the bit each time, and returns that. @throws PackagingError */
export function packDeb(root: string, file: string): string {
  const env = { SOURCE_DATE_EPOCH: `${sourceDate()}` }
  run('dpkg-deb', ['--root-owner-group', '-Zgzip', '-z6', '--build', root, file], { env })
  return file
}
