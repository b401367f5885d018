/** Tests of the wait for the first etcd of a generation. */
import { mock } from 'node:test'
import test from 'ava'
import { waitForLeader } from '../../cluster/recovery/generation.ts'

const status = {
  id: '1',
  version: '',
  revision: 1,
  leader: '1',
  size: 0,
  used: 0,
  hasCorruption: false,
}

/** Waits for an etcd that has a leader after `seconds`. Each request takes ten seconds. */
async function wait(seconds: number, isRunning: boolean) {
  let nowMs = 0
  const clock = mock.method(performance, 'now', () => nowMs)
  const statusAt = async () => {
    nowMs += 10_000
    return nowMs >= 1000 * seconds ? status : undefined
  }
  try {
    return await waitForLeader({ etcd: { isRunning, failure: 'last line' } }, { statusAt }, 'host')
  } finally {
    clock.mock.restore()
  }
}

test.serial('a slow etcd gets time to start', async (t) => {
  t.is(await wait(60, true), status)
})

test.serial(
  'the last line of the log is reported as the cause only if etcd has ended',
  async (t) => {
    await t.throwsAsync(wait(Infinity, false), { message: 'etcd did not start: last line' })
    await t.throwsAsync(wait(Infinity, true), {
      message: /^etcd has not responded .* check the load/,
    })
  },
)
