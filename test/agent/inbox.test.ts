/** The turns of the main thread's messages in the forwarding worker. */
import test from 'ava'
import { Inbox, limits } from '../../core/worker/inbox.ts'

/** Returns an inbox with `count` messages, each of which takes a quarter of a turn. */
function inboxOf(count: number) {
  const waiting = Array.from({ length: count }, (_, at) => at)
  let nowMs = 1_000_000
  const inbox = new Inbox(
    () => waiting.shift(),
    () => nowMs,
  )
  const turnAfter = (packetsMs: number) => {
    nowMs += packetsMs
    const handled: number[] = []
    for (const message of inbox.turn()) {
      handled.push(message)
      nowMs += limits.turnMs / 4
    }
    return handled
  }
  return { inbox, turnAfter }
}

test('a burst of messages is interrupted for packets, and keeps its order', (t) => {
  const { inbox, turnAfter } = inboxOf(6)
  t.deepEqual(turnAfter(0), [0, 1, 2, 3])
  t.true(inbox.isBehind)
  t.deepEqual(turnAfter(0), [4, 5])
  t.false(inbox.isBehind)
})

test('an inbox that a turn has just emptied lets the worker sleep after the next one', (t) => {
  const { inbox, turnAfter } = inboxOf(4)
  t.is(turnAfter(0).length, 4)
  t.deepEqual(turnAfter(0), [])
  t.false(inbox.isBehind)
})

test('a backlog of messages gets as much time as a flood of packets', (t) => {
  const { turnAfter } = inboxOf(100)
  t.is(turnAfter(60_000).length, 4, 'the time in which the worker has slept does not count')
  t.is(turnAfter(10 * limits.turnMs).length, 40)
  t.is(turnAfter(0).length, 4)
})

test('an extended turn has all waiting messages, and the next turn is a usual one', (t) => {
  const waiting = [0, 1, 2]
  let nowMs = 0
  const inbox = new Inbox(
    () => waiting.shift(),
    () => (nowMs += limits.turnMs),
  )
  for (const message of inbox.turn()) if (message === 0) inbox.extendTurn()
  t.deepEqual(waiting, [])
  waiting.push(3, 4)
  t.deepEqual([...inbox.turn()], [3])
})
