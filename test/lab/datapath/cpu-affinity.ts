/** Chooses the CPU that handles a test's packets. Each CPU has its own ring slots and counts of the connection table. */
import type { ExecutionContext } from 'ava'
import koffi from 'koffi'

const libc = koffi.load(null)
const getAffinity = libc.func('int sched_getaffinity(int, size_t, uint8_t *)')
const setAffinity = libc.func('int sched_setaffinity(int, size_t, const uint8_t *)')

/** Returns a function that binds the thread to the nth of its CPUs, modulo their number, until the end of the test. */
export function cpuChooser(t: ExecutionContext): (index: number) => void {
  const before = new Uint8Array(128)
  t.is(getAffinity(0, before.length, before), 0)
  t.teardown(() => setAffinity(0, before.length, before))
  const all = Array.from({ length: 8 * before.length }, (_, cpu) => cpu)
  const allowed = all.filter((cpu) => (before[cpu >> 3] ?? 0) & (1 << (cpu & 7)))
  return (index) => {
    const cpu = allowed[index % allowed.length] ?? 0
    const only = new Uint8Array(before.length)
    only[cpu >> 3] = 1 << (cpu & 7)
    t.is(setAffinity(0, only.length, only), 0)
  }
}

/** Keeps the thread on one CPU until the end of a test. */
export function stayOnOneCpu(t: ExecutionContext): void {
  cpuChooser(t)(process.pid)
}
