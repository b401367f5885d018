import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Poller } from '../../driver/poller.ts'
import { eventually, waitFor } from '../wait.ts'

/** Requests passes repeatedly until `count` passes have begun. */
async function requestPasses(
  poller: Poller,
  begun: readonly unknown[],
  count: number,
): Promise<void> {
  const request = () => {
    poller.within(0)
    return begun.length
  }
  await waitFor(`${count} passes`, request, (length) => length >= count)
}

test('the cooldown lasts nine times as long as the pass, regardless of requests', async (t) => {
  const all: { begin: number; end: number }[] = []
  const poller = new Poller(async () => {
    const pass = { begin: performance.now(), end: 0 }
    await sleep(5)
    pass.end = performance.now()
    all.push(pass)
    return 60_000
  })
  poller.start()
  await requestPasses(poller, all, 4)
  poller.stop()
  t.true(all.length >= 4)
  all.slice(1).forEach(({ begin }, at) => {
    const before = all[at] ?? { begin: 0, end: 0 }
    const rest = Math.min(1_000, 9 * (before.end - before.begin))
    t.true(begin - before.end >= rest, `${begin - before.end} ms of ${rest}`)
  })
})

test('the cooldown is capped after a pass that took an hour', async (t) => {
  const begun: number[] = []
  let jumpedMs = 0
  const now = () => performance.now() + jumpedMs
  const poller = new Poller(async () => {
    begun.push(now())
    jumpedMs += 3_600_000
    return 86_400_000
  }, now)
  poller.start()
  await requestPasses(poller, begun, 2)
  poller.stop()
  t.true(begun.length >= 2)
})

test('a request during a pass causes another pass', async (t) => {
  const begun: number[] = []
  const poller: Poller = new Poller(async () => {
    if (begun.push(performance.now()) === 1) poller.within(0)
    return 86_400_000
  })
  poller.start()
  t.teardown(() => poller.stop())
  await eventually(t, () => begun.length, 2)
})
