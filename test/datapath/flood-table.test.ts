import test from 'ava'
import { decodeSlots, SlotList } from '../../datapath/ebpf/encode.ts'
import { type FloodAction, FloodTable } from '../../datapath/ebpf/flood-table.ts'
import { floodNode, floodNodesMax } from '../../datapath/ebpf/layout.ts'
import { arena } from '../../datapath/linux/syscall.ts'
import type { Action } from '../../packet/action.ts'

const range = (length: number) => Array.from({ length }, (_, n) => n)

/** The flood of a network with 1,000 local ports and 256 hosts. Interface indexes of veths are two apart. */
function floodFrom(sender: number, firstPort = 10): readonly FloodAction[] {
  const tunnel = (n: number): FloodAction =>
    n % 2 === 0
      ? { kind: 'setTunnel', id: n + firstPort, dst: 0x0a00_0000 + n, src: 0x0a00_ffff }
      : {
          kind: 'setTunnel',
          id: n + firstPort,
          dst: (0xfdn << 120n) + BigInt(n),
          src: 0xfdn << 120n,
        }
  return [
    ...range(1_000).flatMap((n): FloodAction[] =>
      n === sender ? [] : [{ kind: 'output', port: firstPort + 2 * n }],
    ),
    ...range(256).flatMap((n): FloodAction[] => [tunnel(n), { kind: 'output', port: 3 }]),
  ]
}

function open() {
  const state = { nowMs: 0, used: [] as number[] }
  const memory = arena(floodNode.size * floodNodesMax)
  const adopt = () =>
    new FloodTable(
      memory,
      () => state.nowMs,
      () => state.used,
    )
  return { state, floods: adopt(), adopt }
}

test('a flood is decoded as it was encoded, also between other actions', (t) => {
  const { floods } = open()
  const slots = new SlotList(floods)
  const lessEqual: Action[] = [
    { kind: 'meter', id: 1 },
    ...floodFrom(7),
    { kind: 'popVlan' },
    { kind: 'output', port: 4 },
  ]
  const actions: Action[] = [{ kind: 'checkPacketLength', length: 1464, greater: [], lessEqual }]
  slots.encode(actions, () => undefined)
  t.deepEqual(decodeSlots(slots.bytes, floods), actions)
})

test('the floods of all senders of a network share most nodes, also after a restart', (t) => {
  const { state, floods, adopt } = open()
  const lists = range(1_000).map((sender) => floods.store(floodFrom(sender)))
  t.true(floods.size < 4_000, `${floods.size} nodes`)
  state.used = lists.flat()
  const next = adopt()
  t.deepEqual(next.store(floodFrom(500)), lists[500] ?? [])
  t.is(next.size, floods.size)
})

test('unused floods are collected, and used ones stay intact', (t) => {
  const { state, floods } = open()
  state.used = [...floods.store(floodFrom(0))]
  for (const n of range(200)) {
    state.nowMs += 500
    floods.collect()
    floods.store(floodFrom(0, 10_000 * (n + 1)))
  }
  t.deepEqual(
    state.used.flatMap((list) => floods.read(list)),
    floodFrom(0),
  )
})

test('a full flood table rejects a flood as too long', (t) => {
  const { floods } = open()
  t.throws(() => range(200).map((n) => floods.store(floodFrom(0, 10_000 * n))), { code: 'E2BIG' })
})
