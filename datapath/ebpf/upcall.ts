/**
 * How packets reach the agent: 32 bytes go in front, and the whole is sent to an interface that the
 * agent reads. When the kernel keeps a tag beside the frame, that interface puts it back in at byte
 * 12 of what it sends, that is into our header: `decodeUpcall` moves it to where it belongs.
 */
import { type Assembler, r0, r1, r2 } from './assembler.ts'
import { context, count, helper, stack } from './kernel.ts'
import { table, upcallBurst, upcallHeader, upcallMagic, upcallsPerSecond } from './layout.ts'

/** With a header still below SKB_MAX_ALLOC of linux/skbuff.h, for pages of 4 kB. */
const wholeSizeMax = 16_000
const spacing = 1_000_000_000 / upcallsPerSecond
const patience = spacing * upcallBurst

/**
 * Code for packets that no flow matches (`miss`) and that an action hands over (`userspace`). Of those that
 * the agent sends itself only the recirculated come back.
 */
export function emitUpcalls(a: Assembler, isOfPort: boolean, isTunnel: boolean): void {
  if (isOfPort) {
    a.label('miss')
    count(a, table.misses)
    a.mov(8, 0).jump('upcall').label('userspace').mov(8, 1).label('upcall')
    emitLimit(a)
    a.load(32, 3, 6, context.ifindex)
  } else {
    a.label('userspace').jump('drop')
    a.label('miss').mov(8, 0).mapValue(3, 'table', table.executePort).load(32, 3, 3, 0)
  }
  emitHeader(a, isTunnel)
  emitRoom(a)
  a.mov(1, { r: 6 }).mov(2, 0).mov(3, { r: 10 }).op('add', 3, stack.block)
  a.mov(4, upcallHeader.size).mov(5, 0)
  a.helper(helper.storeBytes).when(0, 'ne', 0, 'lost')
  count(a, table.upcalls)
  a.mapValue(1, 'table', table.upcallPort).load(32, 1, 1, 0).mov(2, 0)
  a.helper(helper.redirect).exit()

  a.label('lost')
  count(a, table.lost)
  a.jump('drop')
}

/**
 * Room for the header. The kernel makes none in a packet over 16 kB that is not to be cut into
 * segments: of such a one comes as much as may be, which is enough to decide, and for a flow that its
 * successors take. It is itself lost, as its receiver finds it too short.
 */
function emitRoom(a: Assembler): void {
  const grow = () =>
    a.mov(1, { r: 6 }).mov(2, upcallHeader.size).mov(3, 0).helper(helper.changeHead)
  grow().when(0, 'eq', 0, 'roomy')
  a.load(32, 1, 6, context.len).when(1, 'le', wholeSizeMax, 'lost')
  a.mov(1, { r: 6 }).mov(2, wholeSizeMax).mov(3, 0)
  a.helper(helper.changeTail).when(0, 'ne', 0, 'lost')
  grow().when(0, 'ne', 0, 'lost')
  a.label('roomy')
}

/**
 * The generic cell rate algorithm: `ports` holds when the port's next upcall is due if they come
 * evenly. One that comes earlier than that by more than the burst allows is lost.
 */
function emitLimit(a: Assembler): void {
  a.load(32, 1, 6, context.ifindex).store(32, 10, stack.scratch, r1)
  a.map(1, 'ports').mov(2, { r: 10 }).op('add', 2, stack.scratch).helper(helper.mapLookup)
  a.when(0, 'eq', 0, 'lost').mov(9, r0)
  a.helper(helper.ktime).mov(1, r0).load(64, 2, 9, 0)
  a.when(2, 'ge', r1, 'due').mov(2, r1)
  a.label('due').mov(3, r1).op('add', 3, patience).when(2, 'gt', { r: 3 }, 'lost')
  a.op('add', 2, spacing).store(64, 9, 0, r2)
}

/** r3 is the vport, r8 the reason. */
function emitHeader(a: Assembler, isTunnel: boolean): void {
  for (let at = 8; at < upcallHeader.size; at += 8) a.store(64, 10, stack.block + at, 0)
  a.store(32, 10, stack.block + upcallHeader.magic, upcallMagic)
  a.store(32, 10, stack.block + upcallHeader.inPort, { r: 3 })
  a.load(32, 1, 10, stack.again).store(32, 10, stack.block + upcallHeader.again, r1)
  a.store(8, 10, stack.block + upcallHeader.reason, { r: 8 })
  a.load(32, 1, 6, context.vlanPresent).store(8, 10, stack.block + upcallHeader.tagged, r1)
  if (!isTunnel) return
  a.load(32, 1, 10, stack.tunnel.id).store(32, 10, stack.block + upcallHeader.tunnelId, r1)
  a.load(32, 1, 10, stack.tunnel.src).store(32, 10, stack.block + upcallHeader.tunnelSrc, r1)
}
