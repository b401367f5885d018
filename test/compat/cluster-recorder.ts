/**
 * The recorder of a release's managed cluster. It writes `test/compat/COMMIT/cluster/`, and needs root:
 *
 *   npm run test:long -- managed-upgrade --fetch     downloads the latest release of releases.ts
 *   node build/test/compat/cluster-recorder.js COMMIT
 *
 * The agents of the release run with a clock that starts at `recordedAt`. No test can return to that time, because etcd
 * ignores libfaketime. The recorder therefore runs a copy of the release in which two expressions are replaced, so that
 * certificates and tokens end in the year 9999. The tests then read the fixtures unchanged, with the real clock.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { releasedProgram } from '../downloads/catalog.ts'
import { type DockerCluster, killServices, startMachines } from '../lab/cluster/docker-hosts.ts'
import { outer, stateDir } from '../lab/cluster/etcd.ts'
import { clusterOf, onUnderlay, settle, tokenIn } from '../lab/cluster/state.ts'
import { type Engine, EngineError } from '../lab/engine.ts'
import { WallClock } from '../lab/wall-clock.ts'
import { isolated } from '../runner/isolation.ts'
import { waitFor } from '../wait.ts'
import { fixtureOf, type NumberedRelease, numberedReleases } from './releases.ts'

const recordedAt = Date.UTC(2026, 0, 1)
/** The ends of a certificate and of a token. */
const expiries = /Date\.now\(\) \+ (lifetimeMs|(request\.)?ttlMs)\b/g

/** Copies the programs of a release without their expiries, and returns the folder of the scripts. */
function copyPrograms(release: NumberedRelease, to: string): string {
  fs.cpSync(dirname(dirname(releasedProgram(release))), to, { recursive: true })
  const build = join(to, 'build')
  let count = 0
  for (const name of fs.readdirSync(build, { recursive: true, encoding: 'utf8' })) {
    if (!name.endsWith('.js')) continue
    const text = fs.readFileSync(join(build, name), 'utf8')
    count += text.match(expiries)?.length ?? 0
    fs.writeFileSync(join(build, name), text.replace(expiries, 'Date.UTC(9999, 0)'))
  }
  if (count !== 2) throw new EngineError(`${release} has ${count} expiries; adapt the pattern`)
  return build
}

/** Forms the cluster that cluster-fixture.ts describes, and returns the files other than its state. */
async function formCluster(machines: DockerCluster, build: string, clock: WallClock) {
  const midonet = (engine: Engine, ...words: string[]) =>
    engine.sh('"$0" "$@"', process.execPath, join(build, 'cli.js'), ...words)
  const first = machines.engine(0)
  const used = tokenIn(await midonet(first, 'cluster', 'init', '--no-encrypt', ...onUnderlay))
  for (const index of [1, 2]) await midonet(machines.engine(index), 'cluster', 'join', used)
  await settle(first, 3, 3)
  for (const index of [3, 4]) await midonet(machines.engine(index), 'cluster', 'join', used)
  await settle(first, 3, 5)
  for (const engine of [first, machines.engine(3)]) {
    await midonet(engine, 'network', 'create', 'shop')
    await engine.sleeper('web', 'shop', '--publish', '8080:80')
  }
  const token = tokenIn(await midonet(first, 'cluster', 'token'))
  await midonet(first, 'cli', '-e', 'bridge create name saved-backup')

  await machines.engine(4).stopAgent()
  await midonet(first, 'host', 'remove', '--force', 'h5')
  for (const engine of machines.engines.slice(0, 4)) {
    const read = () => fs.readFileSync(outer(engine, `${stateDir}/cluster/cluster.json`), 'utf8')
    await waitFor('the revocation', read, /"revoked":\["/)
  }
  await settle(first, 3, 4)
  const backup = await midonet(first, 'cluster', 'backup', '-')

  // An agent takes a snapshot when it starts, if the last one is older than an hour.
  await midonet(first, 'cli', '-e', 'bridge saved-backup set name saved-snapshot')
  await first.stopAgent()
  clock.set(Math.round((recordedAt - Date.now()) / 1000) + 2 * 3_600)
  await first.startAgent('022', machines.settingsOf(0), join(build, 'main.js'))
  const last = async () =>
    (await first.run('cat', (await clusterOf(first))?.lastSnapshot?.path ?? '')).stdout
  const snapshot = await waitFor('the snapshot', last, /saved-snapshot/)
  await midonet(first, 'cli', '-e', 'bridge saved-snapshot set name saved-state')
  await settle(first, 3, 4)
  return { 'token.txt': `${token}\n`, 'backup.json': backup, 'snapshot.json': snapshot }
}

/** Stops all hosts at once, as a power failure does, and archives their state directories. */
async function archiveState(hosts: readonly Engine[], scratch: string, file: string) {
  await Promise.all(hosts.map(killServices))
  const names = hosts.map((_, index) => `h${index + 1}`)
  // etcd preallocates its files. It creates the temporary one again when it starts.
  const copy = ['-a', '--sparse=always']
  for (const [index, host] of hosts.entries())
    execFileSync('cp', [...copy, `${outer(host, stateDir)}/.`, join(scratch, `h${index + 1}`)])
  const small = ['--sparse', '--exclude=*.tmp', '--exclude=etcd.log']
  const plain = ['--sort=name', '--numeric-owner', `--mtime=@${recordedAt / 1000}`]
  execFileSync('tar', [...small, ...plain, '-I', 'gzip -9n', '-cf', file, '-C', scratch, ...names])
}

async function record(release: NumberedRelease): Promise<void> {
  const scratch = fs.mkdtempSync(join(tmpdir(), 'midonet-recorder-'))
  const clock = new WallClock()
  let machines: DockerCluster | undefined
  try {
    const build = copyPrograms(release, join(scratch, 'release'))
    clock.set(Math.round((recordedAt - Date.now()) / 1000))
    const programOf = () => join(build, 'main.js')
    machines = await startMachines(5, { settings: clock.settings, programOf })
    const files = await formCluster(machines, build, clock)
    const folder = fixtureOf(release, 'cluster')
    fs.mkdirSync(folder, { recursive: true })
    await archiveState(machines.engines.slice(0, 4), scratch, join(folder, 'state.tar.gz'))
    for (const [name, text] of Object.entries(files)) fs.writeFileSync(join(folder, name), text)
  } finally {
    await machines?.close()
    clock.close()
    fs.rmSync(scratch, { recursive: true })
  }
}

const release = numberedReleases.find((commit) => commit === process.argv[2])
if (release === undefined) throw new EngineError(`specify one of ${numberedReleases.join(', ')}`)
if (process.env.TEST_MACHINE_NETWORK !== undefined) await record(release)
else {
  const [program, words] = isolated([process.execPath, process.argv.slice(1)])
  process.exitCode = spawnSync(program, words, { stdio: 'inherit' }).status ?? 1
}
