/**
 * The emitter that fills in `tunnelId` and `tunnelSrc` of the flow key. Only the program for tunnel vports
 * includes this code, so other ports do not pay for it.
 */
import { tunnelIdWord, tunnelSrcWord } from '../../packet/key-fields.ts'
import { mixFactor } from '../../packet/tunnel-source.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, u32 } from './assembler.ts'
import { helper, keyWordAt, skb, stack } from './kernel.ts'

// BPF_F_TUNINFO_IPV6, and the size of struct bpf_tunnel_key up to tunnel_label, which every kernel has
// (linux/bpf.h).
const overIpv6 = 0x1
const keySize = 28
const remoteAt = 4

/**
 * Emits the code, which follows the parser. Both fields stay 0 for a packet without tunnel metadata. Clobbers
 * r0 to r5.
 *
 *   if (get_tunnel_key(IPv4) succeeds) tunnelSrc = remote address
 *   else if (get_tunnel_key(IPv6) succeeds) tunnelSrc = 32-bit hash of the remote address
 *   tunnelId = tunnel key; copy both fields to stack.tunnel
 */
export function emitTunnelKey(a: Assembler): void {
  const id = keyWordAt(tunnelIdWord)
  const src = keyWordAt(tunnelSrcWord)
  getKey(a, 0)
  a.when(r0, 'ne', 0, 'tunnel6')
  a.load(u32, r1, fp, stack.block)
  a.store(u32, fp, id, r1)
  a.load(u32, r1, fp, stack.block + remoteAt)
  a.store(u32, fp, src, r1)
  a.jump('tunnelRead')

  a.label('tunnel6')
  getKey(a, overIpv6)
  a.when(r0, 'ne', 0, 'tunnelRead')
  a.load(u32, r1, fp, stack.block)
  a.store(u32, fp, id, r1)
  a.mov(r1, 0)
  for (let at = 0; at < 16; at += 4) {
    a.op32('mul', r1, mixFactor | 0)
    a.load(u32, r2, fp, stack.block + remoteAt + at)
    a.swap(r2, u32)
    a.op32('xor', r1, r2)
  }
  a.store(u32, fp, src, r1)
  a.label('tunnelRead')
  a.load(u32, r1, fp, id)
  a.store(u32, fp, stack.tunnel.id, r1)
  a.load(u32, r1, fp, src)
  a.store(u32, fp, stack.tunnel.src, r1)
}

function getKey(a: Assembler, flags: number): void {
  a.mov(r1, skb)
  a.mov(r2, fp)
  a.op('add', r2, stack.block)
  a.mov(r3, keySize)
  a.mov(r4, flags)
  a.helper(helper.getTunnelKey)
}
