/**
 * The emitter of upcalls. The program prepends a 32-byte header to the packet and redirects it to a tap
 * interface that the agent reads.
 *
 * If the skb has an out-of-band VLAN tag, the tap inserts the tag at byte 12, in the middle of the upcall
 * header. `decodeUpcall` moves it back into the frame.
 */
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, r8, r9, u8, u32, u64 } from './assembler.ts'
import { context, count, helper, skb, stack } from './kernel.ts'
import {
  portState,
  table,
  upcallBurst,
  upcallHeader,
  upcallMagic,
  upcallsPerSecond,
  upcallsReserved,
  upcallsShared,
} from './layout.ts'

/** Holds 0 for a flow miss and 1 for a `userspace` action. */
const reason = r8
/** Points to the port's value in the `ports` map. */
const port = r9

/** A packet size that, with the header, stays below SKB_MAX_ALLOC (linux/skbuff.h) for 4 kB pages. */
const truncatedSize = 16_000
const interval = 1_000_000_000 / upcallsPerSecond
const burstTolerance = interval * upcallBurst

/**
 * Emits the labels `miss` and `userspace`. The `execute` program makes upcalls only for recirculated packets.
 *
 *   apply the port's limits
 *   prepend the header; return redirect(upcall interface)
 *   lost:  count the packet; goto drop
 */
export function emitUpcalls(a: Assembler, isPortProgram: boolean, isTunnel: boolean): void {
  if (isPortProgram) {
    a.label('miss')
    count(a, table.misses)
    a.mov(reason, 0)
    a.jump('upcall')
    a.label('userspace')
    a.mov(reason, 1)
    a.label('upcall')
    emitLimit(a)
    emitShare(a)
    a.load(u32, r3, skb, context.ifindex)
  } else {
    a.label('userspace')
    a.jump('drop')
    a.label('miss')
    a.mov(reason, 0)
    a.mapValue(r3, 'table', table.executePort)
    a.load(u32, r3, r3, 0)
  }
  emitHeader(a, isTunnel)
  emitHeadroom(a)
  a.mov(r1, skb)
  a.mov(r2, 0)
  a.mov(r3, fp)
  a.op('add', r3, stack.block)
  a.mov(r4, upcallHeader.size)
  a.mov(r5, 0)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, 'lost')
  count(a, table.upcalls)
  a.mapValue(r1, 'table', table.upcallPort)
  a.load(u32, r1, r1, 0)
  a.mov(r2, 0)
  a.helper(helper.redirect)
  a.exit()

  if (isPortProgram) {
    // Two processors may count at once, which only makes the port's count a little low.
    a.label('limited')
    a.load(u32, r1, port, portState.lost)
    a.op('add', r1, 1)
    a.store(u32, port, portState.lost, r1)
  }
  a.label('lost')
  count(a, table.lost)
  a.jump('drop')
}

/**
 * Makes headroom for the header. The kernel cannot do that for a non-GSO packet over 16 kB, so such a packet
 * is truncated. The agent can still install a flow for the packets that follow. The truncated packet itself
 * is lost, because its receiver discards it.
 */
function emitHeadroom(a: Assembler): void {
  const grow = () => {
    a.mov(r1, skb)
    a.mov(r2, upcallHeader.size)
    a.mov(r3, 0)
    a.helper(helper.changeHead)
  }
  grow()
  a.when(r0, 'eq', 0, 'roomy')
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'le', truncatedSize, 'lost')
  a.mov(r1, skb)
  a.mov(r2, truncatedSize)
  a.mov(r3, 0)
  a.helper(helper.changeTail)
  a.when(r0, 'ne', 0, 'lost')
  grow()
  a.when(r0, 'ne', 0, 'lost')
  a.label('roomy')
}

/**
 * Applies the port's upcall rate limit with the generic cell rate algorithm (GCRA).
 *
 *   due = max(port.nextDue, now)
 *   if (due > now + burstTolerance) goto limited
 *   port.nextDue = due + interval
 */
function emitLimit(a: Assembler): void {
  a.load(u32, r1, skb, context.ifindex)
  a.store(u32, fp, stack.scratch, r1)
  a.map(r1, 'ports')
  a.mov(r2, fp)
  a.op('add', r2, stack.scratch)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'lost')
  a.mov(port, r0)
  a.helper(helper.ktime)
  a.mov(r1, r0)
  a.load(u64, r2, port, portState.nextDue)
  a.when(r2, 'ge', r1, 'due')
  a.mov(r2, r1)
  a.label('due')
  a.mov(r3, r1)
  a.op('add', r3, burstTolerance)
  a.when(r2, 'gt', r3, 'limited')
  a.op('add', r2, interval)
  a.store(u64, port, portState.nextDue, r2)
}

/**
 * Keeps room for every port in the queue of the TAP device, even while the agent reads nothing.
 *
 *   if (port.position < upcallsRead) port.waiting = 0
 *   if (port.waiting >= upcallsReserved && upcalls >= upcallsRead + upcallsShared) goto limited
 *   port.waiting++; port.position = upcalls
 */
function emitShare(a: Assembler): void {
  a.mapValue(r1, 'table', 0)
  a.load(u64, r2, r1, table.upcallsRead)
  a.load(u64, r3, r1, table.upcalls)
  a.load(u32, r4, port, portState.waiting)
  a.load(u64, r1, port, portState.position)
  a.when(r1, 'ge', r2, 'waiting')
  a.mov(r4, 0)
  a.label('waiting')
  a.when(r4, 'lt', upcallsReserved, 'admitted')
  a.op('add', r2, upcallsShared)
  a.when(r3, 'ge', r2, 'limited')
  a.label('admitted')
  a.op('add', r4, 1)
  a.store(u32, port, portState.waiting, r4)
  a.store(u64, port, portState.position, r3)
}

/** Builds the header in `stack.block`. Expects the vport in r3. */
function emitHeader(a: Assembler, isTunnel: boolean): void {
  for (let at = 8; at < upcallHeader.size; at += 8) a.store(u64, fp, stack.block + at, 0)
  a.store(u32, fp, stack.block + upcallHeader.magic, upcallMagic)
  a.store(u32, fp, stack.block + upcallHeader.inPort, r3)
  a.load(u32, r1, fp, stack.recircState)
  a.store(u32, fp, stack.block + upcallHeader.recircState, r1)
  a.store(u8, fp, stack.block + upcallHeader.reason, reason)
  a.load(u32, r1, skb, context.vlanPresent)
  a.store(u8, fp, stack.block + upcallHeader.tagged, r1)
  if (!isTunnel) return
  a.load(u32, r1, fp, stack.tunnel.id)
  a.store(u32, fp, stack.block + upcallHeader.tunnelId, r1)
  a.load(u32, r1, fp, stack.tunnel.src)
  a.store(u32, fp, stack.block + upcallHeader.tunnelSrc, r1)
}
