/** Tests of the wait for the first etcd of a generation. */

import test from 'ava'
import { waitForLeader } from '../../cluster/recovery/generation.ts'
import { realClock } from '../../runtime/clock.ts'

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
function wait(seconds: number, isRunning: boolean, signal = new AbortController().signal) {
  let nowMs = 0
  const clock = { ...realClock, now: () => nowMs }
  const statusAt = async () => {
    nowMs += 10_000
    return nowMs >= 1000 * seconds ? status : undefined
  }
  const etcd = { isRunning, failure: 'last line' }
  return waitForLeader({ clock, signal, etcd }, { statusAt }, 'host')
}

test('a shutdown ends the wait', async (t) => {
  await t.throwsAsync(wait(60, true, AbortSignal.abort()), { code: 'STOPPED' })
})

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

test("if etcd rejects a copy of this host's data, the error points to a backup", async (t) => {
  const host = { clock: realClock, etcd: { isRunning: false, failure: 'panic' } }
  const admins = { statusAt: async () => undefined }
  await t.throwsAsync(waitForLeader(host, admins, 'host', { keepsData: true }), {
    message: /^etcd did not start: panic.*unchanged.*midonet cluster restore FILE$/,
  })
})
