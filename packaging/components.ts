/** The list of the third-party software in a package, with its versions, notices and sources. */
import { readdirSync, readFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { parseControl, sourceOf } from './apt.ts'
import { run } from './command.ts'
import { writeFiles } from './dpkg.ts'
import { PackagingError } from './error.ts'
import { nodeRelease, type Source } from './source.ts'
import type { Target } from './target.ts'
import { copyFile, copyTree, filesBelow, findIn } from './tree.ts'

/** A part of a package. Paths are relative to the package's root. */
export interface Component {
  readonly name: string
  readonly version: string
  /** The package URL of the source. */
  readonly source: string
  readonly notice: string
  /** The files that contain it. A path that ends with a slash is a folder. */
  readonly files: readonly string[]
}

/** An npm package. */
export interface Package {
  readonly name: string
  readonly version: string
  readonly license?: string | undefined
}

/** The folder of the notices in every package. */
export const documents = 'usr/share/doc/midonet'

const explanation = `The file components-ARCHITECTURE.json lists the third-party software in this
package. Each entry names its files, its notice, and the URL of its source:

pkg:deb/debian/NAME@VERSION   Run "apt-get source NAME=VERSION", or "debsnap NAME
                              VERSION" if Debian has replaced that version.
pkg:npm/NAME@VERSION          Run "npm pack NAME@VERSION". Its package.json names
                              the repository.
pkg:github/OWNER/NAME@TAG     Clone that repository, and check out the tag.

The programs and libraries are unchanged, except that their symbols are removed.
`

/** Returns the package URL of a Debian source package. */
export function debianSource(name: string, version: string): string {
  return `pkg:deb/debian/${name}@${encodeURIComponent(version)}?arch=source`
}

/** Returns the path of the list in a package. One plugin can contain both architectures. */
export function componentsFile(architecture: Target['name']): string {
  return `${documents}/components-${architecture}.json`
}

/** Writes the list into a package. */
export function writeComponents(
  root: string,
  target: Target,
  components: readonly Component[],
): void {
  writeFiles(root, {
    [componentsFile(target.name)]: `${JSON.stringify(components, undefined, 2)}\n`,
    [`${documents}/README.components`]: explanation,
  })
}

/** Reads the list of a package. */
export function readComponents(root: string, target: Target): readonly Component[] {
  return JSON.parse(readFileSync(join(root, componentsFile(target.name)), 'utf8'))
}

/** Copies Node.js from the path of `fetchNode` to `file`, with its notice. */
export function putNode(node: string, root: string, file: string): Component {
  const { version } = nodeRelease
  const notice = `${documents}/notices/node`
  copyFile(node, join(root, file))
  copyFile(join(node, '../../LICENSE'), join(root, notice))
  return {
    name: 'node',
    version,
    source: `pkg:github/nodejs/node@v${version}`,
    notice,
    files: [file],
  }
}

/** Returns the license files of the npm package in a folder. */
export function licenseFilesOf(folder: string): readonly string[] {
  return readdirSync(folder)
    .filter((name) => /^(LICEN[CS]E|NOTICE|COPYING)/i.test(name))
    .sort()
}

/** Lists the npm packages of the agent in the folder `home`, both bundled and installed. @throws PackagingError */
export function npmComponents(root: string, home: string): readonly Component[] {
  const read = (path: string) => readFileSync(join(root, path), 'utf8')
  const describe = ({ name, version }: Package, notice: string, folder: string) => {
    const source = `pkg:npm/${name.replace('@', '%40')}@${version}`
    return { name, version, source, notice, files: [`${folder}/`] }
  }
  const bundled: readonly Package[] = JSON.parse(read(`${home}/build/packages.json`))
  const installed = filesBelow(root)
    .filter((path) => /\/node_modules\/(@[^/]+\/)?[^/]+\/package\.json$/.test(path))
    .map((path) => {
      // The binaries of koffi are separate packages without its notice.
      const folder = dirname(path).replace(/@koromix\/.*/, 'koffi')
      const [notice] = licenseFilesOf(join(root, folder))
      if (notice !== undefined)
        return describe(JSON.parse(read(path)), `${folder}/${notice}`, dirname(path))
      throw new PackagingError('MISSING', `${folder} has no license file; use another version`)
    })
  return [
    ...bundled.map((about) => describe(about, `${home}/build/LICENSES.txt`, `${home}/build`)),
    ...installed,
  ]
}

/** Copies the notices of the Debian packages that have contributed a file to `root`. @throws PackagingError */
export function putDebianNotices(root: string, source: Source): readonly Component[] {
  const present = filesBelow(root).filter((path) => /^usr\/(lib|sbin)\//.test(path))
  // The notices refer to these texts.
  const licenses = 'usr/share/common-licenses'
  copyTree(join(source.root, licenses), join(root, licenses), () => true)
  return source.packages.flatMap((file) => {
    const listed = new Set(run('dpkg-deb', ['--contents', file]).match(/(?<= \.\/)\S+/g))
    const files = present.filter((path) => listed.has(path))
    if (files.length === 0) return []
    const control = parseControl(run('dpkg-deb', ['--field', file]))
    const { Package: name = '', Version: version = '' } = control
    const origin = sourceOf(control)
    const notice = `${documents}/notices/${origin.name}`
    const text = findIn(source.root, `usr/share/doc/${name}/copyright`)
    if (text === undefined)
      throw new PackagingError('MISSING', `${basename(file)} has no copyright file`)
    copyFile(text, join(root, notice))
    return [{ name, version, source: debianSource(origin.name, origin.version), notice, files }]
  })
}
