/** The history of snapshots, with clocks that the tests set. */
import { existsSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { clusterIdOf, SnapshotHistory } from '../../cluster/snapshots.ts'
import { createAuthority } from '../../cluster/x509.ts'
import { migrateSnapshots } from '../../migrations/cluster-snapshots.ts'

const hourMs = 3_600_000
const yearMs = 365 * 24 * hourMs
const own = 'a'.repeat(12)

/** A voter whose agent checks every 10 minutes whether a snapshot is due. */
function startVoter(t: ExecutionContext) {
  const root = mkdtempSync(join(tmpdir(), 'midonet-snapshots-'))
  t.teardown(() => rmSync(root, { recursive: true }))
  const time = { elapsedMs: 0, offsetMs: Date.UTC(2026, 0, 1) }
  const clocks = { wall: () => time.offsetMs + time.elapsedMs, monotonic: () => time.elapsedMs }
  const voter = {
    root,
    clocks,
    history: new SnapshotHistory(root, clocks),
    paths: (cluster = own) => voter.history.list(cluster).map(({ path }) => path),
    step(ms: number) {
      time.offsetMs += ms
    },
    restart() {
      voter.history = new SnapshotHistory(root, clocks)
    },
    run(hours: number, cluster = own) {
      for (let pass = 0; pass < hours * 6; pass++) {
        if (voter.history.isDue(cluster, hourMs)) voter.history.add(cluster, '{}')
        time.elapsedMs += hourMs / 6
      }
    },
  }
  return voter
}

test('snapshots are thinned to the last 24 and one for each of 7 days', (t) => {
  const voter = startVoter(t)
  voter.run(10 * 24)
  const times = voter.history.list(own).map(({ time }) => time)
  t.is(times[0], '2026-01-10T23:00:00.000Z')
  t.deepEqual(
    times.slice(23).map((time) => time.slice(8, 13)),
    ['10T00', ...[9, 8, 7, 6, 5, 4, 3].map((day) => `0${day}T23`)],
  )
  const [path = ''] = voter.paths()
  t.deepEqual(
    [path, dirname(path)].map((entry) => statSync(entry).mode & 0o777),
    [0o600, 0o700],
  )
})

for (const stepMs of [2 * hourMs, -2 * hourMs, 5 * yearMs, -5 * yearMs])
  for (const restarts of [false, true])
    test(`a step of ${stepMs / hourMs} hours and its correction keep the history, ${restarts ? 'with' : 'without'} restarts`, (t) => {
      const voter = startVoter(t)
      voter.run(16)
      const before = voter.paths()
      for (const ms of [stepMs, -stepMs]) {
        voter.step(ms)
        if (restarts) voter.restart()
        voter.run(3)
      }
      t.is(voter.paths().length, 22)
      t.deepEqual(voter.paths().slice(6), before)
      t.is(voter.history.last(own)?.time, '2026-01-01T21:00:00.000Z')
    })

test('a clock that jumps back and forth adds no snapshot, and the age of the last stays true', (t) => {
  const voter = startVoter(t)
  voter.run(20.5)
  for (let jump = 0; jump < 51; jump++) {
    voter.step(jump % 2 === 0 ? -yearMs : yearMs)
    t.false(voter.history.isDue(own, hourMs))
    t.is(voter.clocks.wall() - Date.parse(voter.history.last(own)?.time ?? ''), hourMs / 2)
  }
})

test('snapshots from a clock that was years ahead expire like the others', (t) => {
  const voter = startVoter(t)
  voter.step(5 * yearMs)
  voter.run(48)
  voter.step(-5 * yearMs)
  voter.run(9 * 24)
  t.deepEqual([...new Set(voter.history.list(own).map(({ time }) => time.slice(0, 4)))], ['2026'])
})

test('each cluster has its own snapshots, and those of three former clusters stay', (t) => {
  const voter = startVoter(t)
  const clusters = [...'fedcb'].map((digit) => digit.repeat(12))
  for (const cluster of clusters) {
    t.is(voter.history.last(cluster), undefined)
    voter.run(2, cluster)
    voter.step(-yearMs)
  }
  t.deepEqual(readdirSync(voter.root).sort(), clusters.slice(1).sort())
  for (const cluster of clusters.slice(1)) t.is(voter.paths(cluster).length, 2)
})

test('the snapshots of version 0.1.0 move to the cluster of their authority, and other files stay', async (t) => {
  const voter = startVoter(t)
  const write = (name: string, content: object) => {
    writeFileSync(join(voter.root, name), JSON.stringify(content))
    return join(voter.root, name)
  }
  const [current, former] = [await createAuthority(), await createAuthority()]
  const cluster = clusterIdOf(current.certificate)
  write('2025-12-31T233000.000Z.json', { authority: current })
  write('2025-12-31T235000.000Z.json', { authority: former })
  const ours = join(voter.root, cluster, '000000-2025-12-31T233000.000Z.json')
  const others = [
    join(voter.root, clusterIdOf(former.certificate), '000000-2025-12-31T235000.000Z.json'),
    write('2025-12-31T235500.000Z.json', { damaged: true }),
    write('copy.json', { authority: current }),
  ]
  for (let times = 0; times < 2; times++) migrateSnapshots(voter.root)
  t.is(voter.history.last(cluster)?.path, ours)
  t.false(voter.history.isDue(cluster, hourMs))
  voter.run(2, cluster)
  t.is(voter.paths(cluster)[2], ours)
  voter.run(9 * 24, cluster)
  t.deepEqual([ours, ...others].map(existsSync), [false, true, true, true])
})
