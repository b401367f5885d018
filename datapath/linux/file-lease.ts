/** Having a file to oneself for a moment. Numbers are of asm-generic/fcntl.h and signal.h. */
import { eAgain, fileControl } from './syscall.ts'

const setSignal = 10
const setLease = 1024
const writeLock = 1
const sigUrgent = 23

const limits = { tries: 4, pauseMs: 1 } as const

const pause = new Int32Array(new SharedArrayBuffer(4))

/**
 * Makes whoever opens a file wait until `fd`, open for writing, is closed. False where file systems or rights
 * do not allow that, and when somebody has had the file open for some milliseconds.
 */
export function holdFile(fd: number): boolean {
  // The kernel tells of each who waits by a signal: of this one nothing comes.
  if (fileControl(fd, setSignal, sigUrgent) < 0) return false
  for (let tries = 1; ; tries++) {
    const result = fileControl(fd, setLease, writeLock)
    if (result >= 0) return true
    if (result !== eAgain || tries === limits.tries) return false
    Atomics.wait(pause, 0, 0, limits.pauseMs)
  }
}
