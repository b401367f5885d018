/** The migration of the state directories of all releases, and its failures. */
import { execFileSync } from 'node:child_process'
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { parseRecords } from '../../driver/container/records-file.ts'
import { migrateStateDirectory } from '../../migrations/state-directory.ts'
import { Observation } from '../../traffic/observation/observation.ts'
import { Run } from '../../traffic/report/run.ts'
import { fixtureOf, type Release, releases } from '../compat/releases.ts'
import { parseLines } from '../compat/shape.ts'

const oldFiles = ['container-options', 'docker-release', 'label-origins']

function stateOf(t: ExecutionContext, release: Release): string {
  const stateDir = mkdtempSync(join(tmpdir(), 'midonet-migration-'))
  t.teardown(() => rmSync(stateDir, { recursive: true }))
  execFileSync('tar', ['-xzf', fixtureOf(release, 'state.tar.gz'), '-C', stateDir])
  return stateDir
}

const migrate = (stateDir: string, holdEndpoints = async (_: readonly string[]) => {}) =>
  migrateStateDirectory(stateDir, holdEndpoints)

function filesOf(stateDir: string): Record<string, string> {
  const names = readdirSync(stateDir, { recursive: true, encoding: 'utf8' })
  const files = names.filter((name) => statSync(join(stateDir, name)).isFile()).sort()
  return Object.fromEntries(files.map((name) => [name, readFileSync(join(stateDir, name), 'utf8')]))
}

const recordsOf = (stateDir: string) => parseRecords(filesOf(stateDir).containers ?? '')

/** A directory in the place of a draft makes the write fail, even for root. */
const blockWrite = (file: string) => mkdirSync(`${file}.new`)

const observationOf = (stateDir: string) =>
  join(stateDir, 'observations', readdirSync(join(stateDir, 'observations')).sort()[0] ?? '')

for (const release of releases)
  test(`the state directory of ${release} is migrated whole, and only once`, async (t) => {
    const stateDir = stateOf(t, release)
    const before = filesOf(stateDir)
    await migrate(stateDir)
    const after = filesOf(stateDir)
    for (const [name, text] of Object.entries(before)) {
      if (oldFiles.includes(name)) t.false(name in after, name)
      else if (name.startsWith('observations/')) {
        const { services, ...rest } = JSON.parse(text)
        const withProjects = services.map((service: object) => ({ ...service, project: '' }))
        t.deepEqual(JSON.parse(after[name] ?? ''), { ...rest, services: withProjects })
        t.is(Observation.from(JSON.parse(after[name] ?? ''))?.services.size, services.length)
      } else t.is(after[name]?.replace(/,"upgradedMs":\d+},"format":10/, '}'), text, name)
      if (name.startsWith('reports/'))
        t.like(Run.from(JSON.parse(text))?.toJSON(), JSON.parse(text))
    }
    await migrate(stateDir)
    t.deepEqual(filesOf(stateDir), after)
  })

test('the options and the engine of 0.2.0 become records, and damaged lines stay visible', async (t) => {
  const stateDir = stateOf(t, '5b55d543')
  const lines = parseLines(filesOf(stateDir)['container-options'] ?? '')
  appendFileSync(join(stateDir, 'container-options'), '{"container":"torn')
  await migrate(stateDir)
  const { engine, containers, damaged } = recordsOf(stateDir)
  t.deepEqual(engine.release, { version: '20.10.24+dfsg1', rootDir: '/var/lib/docker' })
  t.true(Math.abs(Date.now() - (engine.upgradedMs ?? 0)) < 600_000)
  t.deepEqual(
    containers.flatMap(({ container, remembered }) =>
      remembered.map((entry) => ({ container, ...entry })),
    ),
    lines,
  )
  t.is(damaged, 1)
  t.is(statSync(join(stateDir, 'containers')).mode & 0o777, 0o600)
})

test('a migration that has left any of the old files is repeated with the same result', async (t) => {
  const [original, stateDir] = [stateOf(t, '5b55d543'), stateOf(t, '5b55d543')]
  for (const folder of [original, stateDir])
    writeFileSync(join(folder, 'label-origins'), '{"container":"own","origin":"user"}\n')
  await migrate(stateDir)
  const expected = filesOf(stateDir)
  for (const name of oldFiles) {
    cpSync(join(original, name), join(stateDir, name))
    await migrate(stateDir)
    t.deepEqual(filesOf(stateDir), expected, name)
  }
})

const failures: Readonly<Record<string, (stateDir: string) => void>> = {
  'an old file cannot be read': (stateDir) => mkdirSync(join(stateDir, 'label-origins')),
  'the new file cannot be read': (stateDir) => mkdirSync(join(stateDir, 'containers')),
  'the new file cannot be written': (stateDir) => blockWrite(join(stateDir, 'containers')),
  'an endpoint cannot be closed': (stateDir) =>
    appendFileSync(join(stateDir, 'container-options'), '{"endpoint":"e","options":{}}\n'),
}

for (const [title, plant] of Object.entries(failures))
  test(`the migration fails and changes nothing if ${title}`, async (t) => {
    const stateDir = stateOf(t, '5b55d543')
    plant(stateDir)
    const before = filesOf(stateDir)
    const unreachable = () => Promise.reject(new RangeError('the store is unreachable'))
    await t.throwsAsync(migrate(stateDir, unreachable), { code: 'MIGRATION_FAILED' })
    t.deepEqual(filesOf(stateDir), before)
  })

test('current data needs no write, and an unreadable observation does not stop the agent', async (t) => {
  const stateDir = stateOf(t, '54dc4cf5')
  await migrate(stateDir)
  for (const file of [join(stateDir, 'containers'), observationOf(stateDir)]) blockWrite(file)
  mkdirSync(join(stateDir, 'observations', 'unreadable'))
  writeFileSync(join(stateDir, 'observations', 'torn'), '{"network":')
  const before = filesOf(stateDir)
  await migrate(stateDir)
  t.deepEqual(filesOf(stateDir), before)
})

test('an old observation that cannot be written stops the agent', async (t) => {
  const stateDir = stateOf(t, 'ff1e547d')
  blockWrite(observationOf(stateDir))
  await t.throwsAsync(migrate(stateDir), { code: 'MIGRATION_FAILED' })
})

test("an old record goes to its network's project, and to the projects of its namesakes", async (t) => {
  const stateDir = stateOf(t, '5b55d543')
  const file = observationOf(stateDir)
  const services = [
    { name: 'web', egress: ['db:5432'] },
    { name: 'db', egress: ['host:25'] },
    { name: 'web', project: 'blog', egress: ['cache:6379'] },
    { name: 'db', project: 'shop', egress: ['host:53'] },
  ]
  const names = { network: 'shop_front_end', networkKey: 'front_end' }
  writeFileSync(
    file,
    JSON.stringify({ ...JSON.parse(readFileSync(file, 'utf8')), ...names, services }),
  )
  await migrate(stateDir)
  const observation = Observation.from(JSON.parse(readFileSync(file, 'utf8')))
  const listsOf = (project: string) =>
    observation?.servicesOf(project).map(({ name, egress }) => `${name} ${[...egress]}`)
  t.is(observation?.project, 'shop')
  t.deepEqual(listsOf('shop'), ['db host:25,host:53', 'web db:5432'])
  t.deepEqual(listsOf('blog'), ['web db:5432,cache:6379'])
})
