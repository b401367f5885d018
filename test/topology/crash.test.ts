/** Durability and atomicity of the LevelDB store when its process is killed. */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import { scaled, seed } from '../effort.ts'
import { randomOf } from '../lab/random.ts'
import { partCount } from './crash-writer.ts'

const rounds = scaled(25)
const keptCount = 10
/** Measured from the first acknowledged transaction. */
const killWithinMs = 120
const startWithinMs = 20_000

/** Kills a writer `delayMs` after its first transaction, and returns the last number that it printed. */
async function writeAndDie(dir: string, first: number, delayMs: number): Promise<number> {
  const path = new URL('./crash-writer.js', import.meta.url).pathname
  const child: ChildProcess = fork(path, [dir, String(first)], {
    stdio: ['ignore', 'pipe', 2, 'ipc'],
  })
  let printed = ''
  child.stdout?.setEncoding('utf8').on('data', (text: string) => {
    printed += text
  })
  const closed = once(child, 'close')
  const started = child.stdout ? once(child.stdout, 'data') : closed
  await Promise.race([started, closed, sleep(startWithinMs, undefined, { ref: false })])
  await sleep(delayMs)
  child.kill('SIGKILL')
  await closed
  const whole = printed.slice(0, printed.lastIndexOf('\n'))
  return Math.max(0, ...whole.split('\n').map(Number))
}

/** Checks that the last transaction in the store is complete, and returns its number. */
async function checkWhole(t: ExecutionContext, dir: string): Promise<number> {
  const store = await openLevelDbStore(dir)
  try {
    const number = store.revision
    const hosts = store.list('host')
    t.is(hosts.length, partCount)
    t.deepEqual(new Set(hosts.map(({ name }) => name)), new Set([String(number)]))
    const kept = Array.from(
      { length: Math.min(number, keptCount) },
      (_, index) => `n${number - index}`,
    )
    t.deepEqual(
      store.list('bridge').map(({ id }) => id),
      kept.sort(),
    )
    return number
  } finally {
    await store.close()
  }
}

test('a killed writer loses no acknowledged transaction and leaves no partial transaction', async (t) => {
  const dir = await mkdtemp(join(tmpdir(), 'midonet-crash-'))
  t.teardown(() => rm(dir, { recursive: true }))
  const random = randomOf(seed)
  let last = 0
  for (let round = 0; round < rounds; round += 1) {
    const acknowledged = await writeAndDie(dir, last + 1, random.below(killWithinMs))
    t.true(acknowledged > last, `round ${round}, seed ${seed}: the writer got nothing done`)
    const found = await checkWhole(t, dir)
    t.true(found >= acknowledged, `round ${round}, seed ${seed}: ${acknowledged} is lost`)
    last = found
  }
  t.log(`${rounds} kills, ${last} transactions, seed ${seed}`)
})
