/**
 * The emitter of the `flood` slot, whose nodes flood-table.ts writes. Each level is a global function, so the
 * verifier checks it once instead of once for every output. That requires BTF (see btf.ts).
 */
import { type Assembler, fp, r0, r1, r2, r3, r4, r7, u8, u32 } from './assembler.ts'
import { action, count, helper, skb, tunnelKey } from './kernel.ts'
import { floodNode, outputsMax, slotPayload, table } from './layout.ts'

/** Points to the function's node in `floods`. */
const node = r7
/** The offset of the lookup key from the frame pointer. */
const nodeIndex = -8

/**
 * Emits the handler of the slot.
 *
 *   for each list in action: floodList(list)
 */
export function emitFloodSlot(a: Assembler): void {
  a.label('flood')
  for (let index = 0; index < outputsMax; index++) {
    a.load(u8, r1, action, 1)
    a.when(r1, 'le', index, 'advance')
    a.load(u32, r2, action, slotPayload + 4 * index)
    a.mov(r1, skb)
    a.call('floodList')
  }
  a.jump('advance')
}

/**
 * Emits the two functions. A failure loses only the copies that it affects.
 *
 *   floodList:   for each block in node: floodBlock(block)
 *   floodBlock:  if (node.tunnelFlags) set_tunnel_key(node.tunnelKey)
 *                for each interface in node: clone_redirect(interface)
 */
export function emitFloodFunctions(a: Assembler): void {
  beginFunction(a, 'floodList')
  forEachItem(a, () => a.call('floodBlock'))

  beginFunction(a, 'floodBlock')
  a.load(u32, r4, node, floodNode.tunnelFlags)
  a.when(r4, 'eq', 0, '.send')
  for (const size of tunnelKey.sizes) {
    a.mov(r1, skb)
    a.mov(r2, node)
    a.op('add', r2, floodNode.tunnelKey)
    a.mov(r3, size)
    a.load(u32, r4, node, floodNode.tunnelFlags)
    a.helper(helper.setTunnelKey)
    a.when(r0, 'eq', 0, '.send')
  }
  count(a, table.failures)
  a.jump('.done')
  a.label('.send')
  forEachItem(a, () => {
    const sent = a.unique('sent')
    a.mov(r3, 0)
    a.helper(helper.cloneRedirect)
    a.when(r0, 'eq', 0, sent)
    count(a, table.failures)
    a.label(sent)
  })
}

/** Starts a function whose second argument is the index of its node. */
function beginFunction(a: Assembler, name: string): void {
  a.begin(name, 'global')
  a.mov(skb, r1)
  a.store(u32, fp, nodeIndex, r2)
  a.map(r1, 'floods')
  a.pointAt(r2, nodeIndex)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, '.done')
  a.mov(node, r0)
}

/** Emits `body` for each item, with the context in r1 and the item in r2, and ends the function. */
function forEachItem(a: Assembler, body: () => void): void {
  for (let index = 0; index < floodNode.itemsMax; index++) {
    a.load(u32, r1, node, floodNode.count)
    a.when(r1, 'le', index, '.done')
    a.mov(r1, skb)
    a.load(u32, r2, node, floodNode.items + 4 * index)
    body()
  }
  a.label('.done')
  a.mov(r0, 0)
  a.exit()
}
