/** Garbage collection on demand, for the calling thread. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

let collect: ((options?: object) => void) | undefined

/** An older Node.js takes these options as a request to collect only the young generation. */
const knowsOptions = Number.parseInt(process.versions.node, 10) >= 22

/** Collects all garbage. Node.js 22 and later also give the empty pages back at once. */
export function collectGarbage(): void {
  setFlagsFromString('--expose-gc')
  collect ??= runInNewContext('gc')
  if (knowsOptions) collect?.({ type: 'major', execution: 'sync', flavor: 'last-resort' })
  else collect?.()
}
