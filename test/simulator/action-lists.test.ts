/** Sharing of action lists between flows. */
import test from 'ava'
import type { Action } from '../../packet/action.ts'
import { ActionLists } from '../../simulator/walk/action-lists.ts'

const outputTo = (port: number): Action => ({ kind: 'output', port })
const toAddress = (address: number): Action => ({ kind: 'setIpDst', address })

test('flows with the same actions and output port share a list', (t) => {
  const lists = new ActionLists()
  const first = lists.listOf([toAddress(7), outputTo(3)], 2)
  t.is(lists.listOf([toAddress(7), outputTo(3), outputTo(4)], 2), first)
})

test('different actions get a separate list, and the earlier list is unchanged', (t) => {
  const lists = new ActionLists()
  const scratch = [toAddress(7), outputTo(3)]
  const first = lists.listOf(scratch, 2)
  scratch[0] = toAddress(8)
  t.deepEqual(lists.listOf(scratch, 2), [toAddress(8), outputTo(3)])
  t.deepEqual(first, [toAddress(7), outputTo(3)])
  t.deepEqual(lists.listOf([outputTo(3)], 1), [outputTo(3)])
  t.deepEqual(lists.listOf([{ kind: 'setTpDst', port: 7 }, outputTo(3)], 2), [
    { kind: 'setTpDst', port: 7 },
    outputTo(3),
  ])
})

test('a list without an output, or with a high vport number, is correct too', (t) => {
  const lists = new ActionLists()
  t.deepEqual(lists.listOf([], 0), [])
  t.deepEqual(lists.listOf([outputTo(1), toAddress(1)], 2), [outputTo(1), toAddress(1)])
  t.deepEqual(lists.listOf([outputTo(70_000), outputTo(1)], 1), [outputTo(70_000)])
})
