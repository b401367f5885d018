/** Each CPU reserves its own slots in the rings of the connection table, so exact counts need a single CPU. */
import type { ExecutionContext } from 'ava'
import koffi from 'koffi'

const libc = koffi.load(null)
const getAffinity = libc.func('int sched_getaffinity(int, size_t, uint8_t *)')
const setAffinity = libc.func('int sched_setaffinity(int, size_t, const uint8_t *)')
const currentCpu = libc.func('int sched_getcpu()')

/** Keeps the thread on its CPU until the end of a test. */
export function stayOnOneCpu(t: ExecutionContext): void {
  const [before, only] = [new Uint8Array(128), new Uint8Array(128)]
  const cpu = currentCpu()
  only[cpu >> 3] = 1 << (cpu & 7)
  t.is(getAffinity(0, before.length, before), 0)
  t.is(setAffinity(0, only.length, only), 0)
  t.teardown(() => setAffinity(0, before.length, before))
}
