/** The encoding of connection tracking for the Open vSwitch module. These tests need no kernel. */
import test from 'ava'
import { encodeMessage } from '../../datapath/linux/netlink.ts'
import { planActions, writeActions, writeNote } from '../../datapath/ovs/action.ts'
import { readActions } from '../../datapath/ovs/action-read.ts'
import { type Entry, readEntry, writeEntry } from '../../datapath/ovs/ct/entry.ts'
import { readStates, statesToMatch, widenStates } from '../../datapath/ovs/ct/state.ts'
import { fragmentSizeOf, offloadOfDatagram } from '../../datapath/ovs/datagram.ts'
import { need } from '../../datapath/ovs/match.ts'
import { Output } from '../../datapath/ovs/output.ts'
import { connectionFlags } from '../../packet/connection-life.ts'
import { ctStates } from '../../packet/ct.ts'
import { fragFirst, writeField } from '../../packet/flow-key.ts'
import { parseActions } from '../../packet/text.ts'
import { keyOf } from './net.ts'
import { tcp, udp } from './suite-track.ts'

const there = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }

test('an entry of netfilter is read as it was written, in every state', (t) => {
  const { replied, finOrigin, finReply, reset } = connectionFlags
  for (const isIpv6 of [false, true])
    for (const flags of [0, replied, finOrigin, finReply, finOrigin | finReply, reset]) {
      const address = (first: number) => Uint32Array.of(first, 0, 0, isIpv6 ? 9 : 0)
      const ends = { src: address(1), dst: address(0xfd00_0000), ports: 0xfffe_0007 }
      const original = { protocol: 6, isIpv6, ends, isRequest: undefined }
      const life = { mark: 0xffff_fff0, flags, leftMs: 5_000, translated: ends }
      const entry: Entry = { zone: 0xeeee, owner: 0xffff_ffff, isOfCt: true, original, ...life }
      const bytes = new Uint8Array(512)
      encodeMessage({ type: 0, flags: 0, sequence: 0, payload: writeEntry(entry).finish() }, bytes)
      t.deepEqual(readEntry(bytes, 0), entry)
    }
})

test('a flow for a state matches the kernel’s states that are read as it, and no others', (t) => {
  const { srcNat, dstNat, reply, invalid } = ctStates
  const all = Array.from({ length: 256 }, (_, states) => states)
  for (const mask of [reply, srcNat, dstNat, dstNat | invalid, 0xff].map(widenStates))
    for (const ours of new Set(all.map((states) => readStates(states) & mask))) {
      const inKernel = statesToMatch(ours, mask)
      t.deepEqual(
        all.filter((states) => (states & inKernel) === ours),
        all.filter((states) => (readStates(states) & mask) === ours),
      )
    }
})

test('lowered actions are read back in their original form', (t) => {
  const asked = parseActions('check_reply(zone=70000,mark=7,else=drop),2')
  const out = new Output(4096)
  writeNote(out, asked, 1)
  writeActions(out, parseActions('ct(zone=5),recirc(1)'), keyOf(udp(there), 1), 1)
  t.deepEqual(readActions(out.arena.bytes.slice(0, out.size)), asked)
})

test('tracked fragments use the slow path, and translated fragments do not', (t) => {
  const key = keyOf(udp(there), 1)
  const plan = (text: string) => planActions(parseActions(text), key)
  t.deepEqual(plan('track(zone=1,mark=7),2'), { needs: need.connection, slow: false })
  writeField(key, 'ipFrag', fragFirst)
  t.true(plan('track(zone=1,mark=7),2').slow)
  t.false(plan('ct(zone=1,nat),recirc(1)').slow)
})

test('the offload of a datagram carries its fragment size', (t) => {
  for (const start of [udp(there), tcp({ ...there, src: 'fd00::1', dst: 'fd00::2' }, 0)]) {
    const long = Uint8Array.from({ length: 4_000 }, (_, at) => start[at] ?? 0)
    t.is(fragmentSizeOf(long, offloadOfDatagram(long, 1_280)), 1_280)
    t.is(fragmentSizeOf(long, undefined), 0)
  }
})
