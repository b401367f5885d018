/** The exclusions for network managers cover the interface names of the source, and the manual repeats them. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { project } from '../../packaging/project.ts'
import { linkPatterns, unmanagedFiles } from '../../packaging/unmanaged.ts'
import { readProjectFile, sectionOf } from '../lab/install/manual.ts'
import { linksBySource } from '../lab/link-names.ts'

const names = Object.values(linksBySource).flat()
const matches = (pattern: string, name: string) =>
  new RegExp(`^${pattern.replaceAll('?', '.').replaceAll('*', '.*')}$`).test(name)
const isExcluded = (name: string) => linkPatterns.some((pattern) => matches(pattern, name))

test('each interface name has an exclusion, and each exclusion is used', (t) => {
  t.deepEqual(
    names.filter((name) => !isExcluded(name)),
    [],
  )
  t.deepEqual(
    linkPatterns.filter((pattern) => !names.some((name) => matches(pattern, name))),
    [],
  )
  t.deepEqual(['eth0', 'mbim0', 'mpls0', 'mullvad', 'mtap0', 'mnet0'].filter(isExcluded), [])
})

test('the interface names of every file that creates an interface are known', (t) => {
  const creation =
    /(?<!function )(\.createVeth|openTap|ensureTunnelDevice)\(|'link', 'add'|`create datapath/
  const files = ['bgp', 'core', 'datapath', 'driver', 'forwarder', 'gateway', 'neutron'].flatMap(
    (folder) =>
      readdirSync(join(project, folder), { recursive: true, encoding: 'utf8' })
        .filter((name) => name.endsWith('.ts'))
        .map((name) => join(folder, name)),
  )
  t.deepEqual(
    files.filter((path) => creation.test(readProjectFile(path))).sort(),
    Object.keys(linksBySource).sort(),
    'add the names to test/lab/link-names.ts',
  )
})

test('the installation guide has the exclusions of all three network managers', (t) => {
  const section = sectionOf(
    'docs/how-to/install.md',
    'Exclude the interfaces from network managers',
  )
  t.true(section.includes(`denyinterfaces ${linkPatterns.join(' ')}'`))
  for (const [path, text] of Object.entries(unmanagedFiles)) {
    t.true(section.includes(`/${path}`), path)
    t.true(section.includes(text.replace(/^#.*\n/, '')), text)
  }
})
