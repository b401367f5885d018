/** The CycloneDX bill of materials of a release: npm packages, Node.js, etcd and the plugin's Debian packages. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { run } from './command.ts'
import type { Component, Package } from './components.ts'
import { about, bundled, project, sourceDate } from './project.ts'
import { nodeRelease } from './source.ts'

/** Returns the reproducible document. `ofPlugin` provides the Debian packages. @throws PackagingError */
export function describeParts(ofPlugin: readonly Component[]): string {
  const debian = ofPlugin
    .map(({ source }) => source)
    .filter((source) => source.startsWith('pkg:deb/'))
  const query = ['query', '--package-lock-only', '.prod:not(:root)']
  const packages: readonly Package[] = [
    ...JSON.parse(run('npm', query, { cwd: project })),
    ...JSON.parse(readFileSync(join(bundled, 'packages.json'), 'utf8')),
  ]
  const licenses = new Map<string, string | undefined>([
    ...packages.map(
      ({ name, version, license }) =>
        [`pkg:npm/${name.replace('@', '%40')}@${version}`, license] as const,
    ),
    [`pkg:generic/node@${nodeRelease.version}`, 'MIT'],
    ...debian.map((purl) => [purl, undefined] as const),
  ])
  const components = [...licenses.keys()].sort().map((purl) => {
    const [, name = '', version = ''] = /^pkg:(?:deb\/)?\w+\/(.+)@([^?]+)/.exec(purl) ?? []
    const expression = licenses.get(purl)
    return {
      type: 'library',
      name: decodeURIComponent(name),
      version: decodeURIComponent(version),
      purl,
      ...(expression !== undefined && { licenses: [{ expression }] }),
    }
  })
  const { name, version } = about()
  const metadata = {
    timestamp: new Date(sourceDate() * 1000).toISOString(),
    component: { type: 'application', name, version },
  }
  const bill = { bomFormat: 'CycloneDX', specVersion: '1.5', version: 1, metadata, components }
  return `${JSON.stringify(bill, undefined, 2)}\n`
}
