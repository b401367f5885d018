/** Brief exclusive access to a file through a lease. Constants are from asm-generic/fcntl.h and signal.h. */
import { eAgain, fileControl } from './syscall.ts'

const setSignal = 10
const setLease = 1024
const writeLock = 1
const sigUrgent = 23

const limits = { tries: 4, pauseMs: 1 } as const

const pause = new Int32Array(new SharedArrayBuffer(4))

/**
 * Blocks other processes from opening a file until `fd`, which is open for writing, is closed. Returns false
 * if the file system or permissions do not allow it, or if another process keeps the file open for several
 * milliseconds.
 */
export function holdFile(fd: number): boolean {
  // The kernel sends a signal for each blocked opener. SIGURG is ignored by default.
  if (fileControl(fd, setSignal, sigUrgent) < 0) return false
  for (let tries = 1; ; tries++) {
    const result = fileControl(fd, setLease, writeLock)
    if (result >= 0) return true
    if (result !== eAgain || tries === limits.tries) return false
    Atomics.wait(pause, 0, 0, limits.pauseMs)
  }
}
