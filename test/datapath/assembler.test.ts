import test from 'ava'
import { DatapathError } from '../../datapath/datapath.ts'
import {
  Assembler,
  AssemblerError,
  fp,
  r0,
  r1,
  r2,
  r3,
  r6,
  r7,
  r8,
  r9,
  u8,
  u16,
  u32,
  u64,
} from '../../datapath/ebpf/assembler.ts'
import { EntryPool } from '../../datapath/ebpf/entry-pool.ts'
import { hexOf } from '../packet/captures.ts'

function bytes(build: (a: Assembler) => void): string[] {
  const assembler = new Assembler()
  build(assembler)
  return hexOf(assembler.finish().code).match(/.{16}/g) ?? []
}

// Each line as `llvm-objdump -d` names it.
test('instructions are encoded as the kernel reads them', (t) => {
  t.deepEqual(
    bytes((a) => {
      a.mov(r0, 2).mov(r6, r1).op32('mul', r1, 3).op('add', r2, r3)
      a.load(u32, r7, r6, 76).load(u8, r1, r9, 13).store(u64, fp, -8, 0).store(u16, fp, -8, r1)
      a.atomicAdd(r7, 8, r1).swap(r1, u16).swap(r1, u32).helper(23).exit()
    }),
    [
      'b700000002000000', // r0 = 2
      'bf16000000000000', // r6 = r1
      '2401000003000000', // w1 *= 3
      '0f32000000000000', // r2 += r3
      '61674c0000000000', // r7 = *(u32 *)(r6 + 76)
      '71910d0000000000', // r1 = *(u8 *)(r9 + 13)
      '7a0af8ff00000000', // *(u64 *)(r10 - 8) = 0
      '6b1af8ff00000000', // *(u16 *)(r10 - 8) = r1
      'db17080000000000', // lock *(u64 *)(r7 + 8) += r1
      'dc01000010000000', // r1 = be16 r1
      'dc01000020000000', // r1 = be32 r1
      '8500000017000000', // call 23
      '9500000000000000', // exit
    ],
  )
})

test('jumps count from the next instruction, forward and back', (t) => {
  t.deepEqual(
    bytes((a) => {
      a.label('top').when(r1, 'gt', r8, 'out').when(r2, 'eq', 6, 'top').jump('out')
      a.call('function').label('out').exit().label('function').exit()
    }),
    [
      '2d81030000000000', // if r1 > r8 goto +3
      '1502feff06000000', // if r2 == 6 goto -2
      '0500010000000000', // goto +1
      '8510000001000000', // call pc+1
      '9500000000000000',
      '9500000000000000',
    ],
  )
})

test('a map reference takes two instructions and a relocation', (t) => {
  const assembler = new Assembler().mov(r0, 0).map(r1, 'flows').mapValue(r2, 'table', 64)
  const { code, relocations } = assembler.finish()
  t.is(
    hexOf(code).slice(16),
    '18110000000000000000000000000000182200000000000000000000' + '40000000',
  )
  t.deepEqual(relocations, [
    { at: 1, map: 'flows' },
    { at: 3, map: 'table' },
  ])
})

test('undefined, duplicate and distant labels are rejected', (t) => {
  t.throws(() => new Assembler().jump('nowhere').finish(), { instanceOf: AssemblerError })
  t.throws(() => new Assembler().label('twice').label('twice'), { instanceOf: AssemblerError })
  const far = new Assembler().jump('end')
  for (let count = 0; count < 0x8000; count++) far.mov(r0, 0)
  t.throws(() => far.label('end').finish(), { instanceOf: AssemblerError })
})

test('a released entry is reused only after a grace period', (t) => {
  let now = 0
  const pool = new EntryPool(
    8,
    12,
    () => now,
    (index) => index === 9,
  )
  t.deepEqual([...pool.take(3)].toSorted(), [10, 11, 8].toSorted())
  pool.release([10, 11])
  t.throws(() => pool.take(1), { instanceOf: DatapathError })
  now += 60
  pool.release([8])
  now += 60
  t.deepEqual([...pool.take(2)].toSorted(), [10, 11])
  t.throws(() => pool.take(1), { instanceOf: DatapathError })
  now += 60
  t.deepEqual(pool.take(1), [8])
})
