/** `npm run openstack`: the drivers for Neutron and Octavia, as a wheel and as a Debian package. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { run, runAsProgram } from './command.ts'
import { documentsOf, maintainer, packDeb, writeFiles } from './dpkg.ts'
import { about, built, project, sourceDate } from './project.ts'
import { copyFile, copyTree, normalize } from './tree.ts'

/** The Debian packages that the build needs. */
export const wheelPackages = ['python3-build', 'python3-setuptools', 'python3-wheel'] as const

const python = '/usr/bin/python3'
const name = 'python3-midonet-openstack'

/** Builds both packages in the folder `to` and returns their paths. @throws PackagingError */
export function buildOpenStack(to: string = built): readonly string[] {
  const work = mkdtempSync(join(tmpdir(), 'midonet-openstack-'))
  const source = join(work, 'source')
  const root = join(work, 'deb')
  try {
    copyTree(join(project, 'openstack'), source, (path) => /\.(py|toml|json)$/.test(path))
    copyFile(join(project, 'LICENSE'), join(source, 'LICENSE'))
    normalize(source, () => false)
    // The zip format cannot represent times before 1980.
    const env = { SOURCE_DATE_EPOCH: `${Math.max(sourceDate(), Date.UTC(1980, 0, 2) / 1000)}` }
    const remedy = `it needs: apt-get install ${wheelPackages.join(' ')}`
    run(python, ['-m', 'build', '--wheel', '--no-isolation', '--outdir', to], {
      cwd: source,
      env,
      remedy,
    })
    const wheel = join(to, `midonet_openstack-${about().version}-py3-none-any.whl`)
    run(python, ['-m', 'zipfile', '--extract', wheel, join(root, 'usr/lib/python3/dist-packages')])
    copyFile(join(project, 'CHANGELOG.md'), join(root, 'usr/share/doc', name, 'CHANGELOG.md'))
    copyFile(
      join(project, 'docs/how-to/openstack.md'),
      join(root, 'usr/share/doc', name, 'README.md'),
    )
    writeFiles(root, {
      ...documentsOf(name),
      'DEBIAN/control': control(),
      'DEBIAN/prerm': `#!/bin/sh\nset -e\nexec py3clean -p ${name}\n`,
    })
    normalize(root, (path) => path === 'DEBIAN/prerm')
    return [wheel, packDeb(root, join(to, `${name}_${about().version}_all.deb`))]
  } finally {
    rmSync(work, { recursive: true })
  }
}

function control(): string {
  return `Package: ${name}
Version: ${about().version}
Architecture: all
Maintainer: ${maintainer}
Depends: python3 (>= 3.9), python3-neutron | python3-octavia
Section: python
Priority: optional
Description: MidoNet's drivers for Neutron and Octavia
 Sends networks, routers, security groups and load balancers to MidoNet agents.
`
}

await runAsProgram(import.meta.url, () => console.log(buildOpenStack().join('\n')))
