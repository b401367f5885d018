/**
 * Running code in another network namespace, such as one under /run/netns. A socket stays in the namespace in
 * which it was opened. The thread returns to its namespace before anything else runs.
 */
import { check, close, open, setNamespace, unshare } from './syscall.ts'

const cloneNewNet = 0x4000_0000 // CLONE_NEWNET
const readOnlyCloexec = 0x80000

/** Returns a descriptor of the thread's namespace. No child process inherits it. @throws SystemCallError */
export function openOwnNamespace(): number {
  return check('open own namespace', open('/proc/thread-self/ns/net', readOnlyCloexec))
}

/** Runs `work`, which must be synchronous, in a network namespace. @throws SystemCallError */
export function inNamespace<T>(path: string, work: () => T): T {
  const own = openOwnNamespace()
  try {
    const other = check(`open ${path}`, open(path, readOnlyCloexec))
    try {
      check(`setns ${path}`, setNamespace(other, cloneNewNet))
    } finally {
      close(other)
    }
    try {
      return work()
    } finally {
      // Failing is better than continuing in the wrong namespace.
      check('setns back', setNamespace(own, cloneNewNet))
    }
  } finally {
    close(own)
  }
}

/** Runs `work` in a new namespace, which lives as long as the descriptors opened in it. @throws SystemCallError */
export function inNewNamespace<T>(work: () => T): T {
  return inNamespace('/proc/thread-self/ns/net', () => {
    check('unshare', unshare(cloneNewNet))
    return work()
  })
}
