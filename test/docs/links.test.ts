/** Every link, anchor and source path in the manual exists, and the index lists every page. */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import test from 'ava'
import { project } from '../../packaging/project.ts'
import { filesBelow } from '../../packaging/tree.ts'
import { readProjectFile, sectionsOf } from '../lab/install/manual.ts'

const manual = filesBelow(join(project, 'docs'))
  .filter((path) => path.endsWith('.md'))
  .map((path) => `docs/${path}`)
const pages = ['README.md', 'CHANGELOG.md', 'CONTRIBUTING.md', 'SECURITY.md', ...manual]

const exists = (path: string) => existsSync(join(project, path))

/** Returns the relative links of a page as `[path in the repository, anchor]`. */
function linksOf(page: string): readonly (readonly [string, string | undefined])[] {
  return [...readProjectFile(page).matchAll(/\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)/g)].map(
    ([, path = '', anchor]) => [path === '' ? page : join(dirname(page), path), anchor],
  )
}

/** Returns the anchors that GitHub generates for the headings of a page. */
function anchorsOf(page: string): readonly string[] {
  return sectionsOf(page).map(({ heading }) =>
    heading
      .toLowerCase()
      .replaceAll(/[^\w -]/g, '')
      .replaceAll(' ', '-'),
  )
}

/** Returns the code spans that name a source file, or a folder by its trailing slash. */
function sourcePathsOf(page: string): readonly string[] {
  const paths = readProjectFile(page).match(/(?<=`)\w[\w./-]*(\.(tsx?|py|md)|\/)(?=`)/g) ?? []
  // Build output need not exist, and SUBJECT is a placeholder.
  return paths.filter((path) => !/^build\/|SUBJECT/.test(path))
}

test('every relative link and anchor resolves', (t) => {
  const broken = pages.flatMap((page) =>
    linksOf(page)
      .filter(([path, anchor]) => !exists(path) || (anchor && !anchorsOf(path).includes(anchor)))
      .map(([path, anchor = '']) => `${page}: ${path}#${anchor}`),
  )
  t.deepEqual(broken, [])
})

test('every source path in the manual exists', (t) => {
  t.true(sourcePathsOf('docs/development/code-layout.md').includes('simulator/simulate.ts'))
  const missing = pages.flatMap((page) =>
    sourcePathsOf(page).flatMap((path) => (exists(path) ? [] : `${page}: ${path}`)),
  )
  t.deepEqual(missing, [])
})

test('the index links to every page', (t) => {
  const linked = linksOf('docs/README.md').map(([path]) => path)
  t.deepEqual(
    manual.filter((page) => page !== 'docs/README.md' && !linked.includes(page)),
    [],
  )
})

test('pages for users do not link to the pages for contributors', (t) => {
  const isForContributors = (path: string) => path.startsWith('docs/development')
  const links = manual
    .filter((page) => page !== 'docs/README.md' && !isForContributors(page))
    .flatMap((page) =>
      linksOf(page).flatMap(([path]) => (isForContributors(path) ? `${page}: ${path}` : [])),
    )
  // Measured figures link to their method.
  t.deepEqual(links, ['docs/reference/performance.md: docs/development/benchmarks.md'])
})
