/**
 * The entries by mark. A mark ends with an id or an address that its objects contain anyway, so the index has two
 * levels, and stores no text for each mark.
 */
import { shared } from '../shared-text.ts'
import type { Entry } from './store.ts'

/** Most marks have one holder, which is stored without a set. */
type Holders = Entry | Set<Entry>

const none: readonly never[] = Object.freeze([])

/** Finds the holders of marks. */
export class MarkIndex {
  readonly #byStart = new Map<string, Map<string, Holders>>()

  holders(mark: string): Iterable<Entry> {
    const at = splitOf(mark)
    const found = this.#byStart.get(mark.slice(0, at))?.get(mark.slice(at))
    return found instanceof Set ? found : found === undefined ? none : [found]
  }

  add(mark: string, entry: Entry): void {
    const at = splitOf(mark)
    const [start, end] = [mark.slice(0, at), mark.slice(at)]
    let ends = this.#byStart.get(start)
    if (ends === undefined) {
      ends = new Map()
      this.#byStart.set(shared(start), ends)
    }
    const found = ends.get(end)
    if (found === undefined) ends.set(end === entry.id ? entry.id : shared(end), entry)
    else if (found instanceof Set) found.add(entry)
    else if (found !== entry) ends.set(end, new Set([found, entry]))
  }

  delete(mark: string, entry: Entry): void {
    const at = splitOf(mark)
    const [start, end] = [mark.slice(0, at), mark.slice(at)]
    const ends = this.#byStart.get(start)
    const found = ends?.get(end)
    if (found === entry || (found instanceof Set && found.delete(entry) && found.size === 0))
      ends?.delete(end)
    if (ends?.size === 0) this.#byStart.delete(start)
  }
}

/** Returns the position of a mark's last word. */
function splitOf(mark: string): number {
  const word = mark.lastIndexOf(' ') + 1
  return mark.startsWith('reference ') ? mark.indexOf('/', word) + 1 : word
}
