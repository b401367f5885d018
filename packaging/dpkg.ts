/** Code shared by the Debian packages. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { run } from './command.ts'
import { about, sourceDate } from './project.ts'

/** The Maintainer field of the control files. Whoever publishes the packages sets `DEBEMAIL`. */
export const maintainer = `MidoNet for Docker <${process.env.DEBEMAIL ?? 'midonet@example.org'}>`

/** Compresses a document as Debian Policy 12.1 asks. */
export function compress(text: string): Buffer {
  return gzipSync(text, { level: 9 })
}

/** Returns the changelog and the copyright file of a package (Debian Policy 12.5 and 12.7), by path. */
export function documentsOf(name: string, notes = ''): Readonly<Record<string, string | Buffer>> {
  const date = new Date(sourceDate() * 1000)
  const changelog = `${name} (${about().version}) unstable; urgency=medium

  * See CHANGELOG.md in /usr/share/doc/${name}.

 -- ${maintainer}  ${date.toUTCString().replace('GMT', '+0000')}
`
  const copyright = `Copyright ${date.getUTCFullYear()} The MidoNet for Docker authors

Licensed under the Apache License, Version 2.0. On Debian systems, its text is
in /usr/share/common-licenses/Apache-2.0.
${notes}`
  return {
    [`usr/share/doc/${name}/changelog.gz`]: compress(changelog),
    [`usr/share/doc/${name}/copyright`]: copyright,
  }
}

/** Writes files, by their paths below a folder. */
export function writeFiles(root: string, files: Readonly<Record<string, string | Buffer>>): void {
  for (const [path, content] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), content)
  }
}

/** Packs a folder into `file` reproducibly and returns `file`. @throws PackagingError */
export function packDeb(root: string, file: string): string {
  const env = { SOURCE_DATE_EPOCH: `${sourceDate()}` }
  run('dpkg-deb', ['--root-owner-group', '-Zgzip', '-z6', '--build', root, file], { env })
  return file
}
