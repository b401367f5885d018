/** The agent's side of the locks of connections whose server name is checked. See program.ts. */
import type { BpfMap } from '../bpf.ts'
import { helloKey, holders } from './layout.ts'

/** A program holds a lock for less time than these attempts take. */
const attempts = 16

/** Takes and releases the locks. */
export class Locks {
  readonly #map: BpfMap

  /** Releases the locks that a crashed agent has left. */
  constructor(map: BpfMap) {
    this.#map = map
    for (const key of [...map.keys()]) {
      map.keyWords.set(key)
      if (map.lookup() && map.valueView.getUint32(0, true) === holders.agent) map.remove()
    }
  }

  /** Runs `work` under the lock of a key of `connections`. Returns undefined if a program keeps that lock. */
  during<Result>(key: Uint32Array, work: () => Result): Result | undefined {
    const map = this.#map
    map.keyWords.set(key)
    map.keyWords[helloKey.part / 4] = 0
    map.valueView.setUint32(0, holders.agent, true)
    for (let attempt = 0; attempt < attempts; attempt++) {
      if (!map.update(true)) continue
      try {
        return work()
      } finally {
        map.remove()
      }
    }
    return undefined
  }
}
