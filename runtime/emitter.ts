/** A source of events for loops and watchers. */
import type { Source } from './trigger.ts'

/** Passes each event to its listeners in the order of their subscription. Loops and watchers never throw. */
export class Emitter<Event = void> implements Source<Event> {
  readonly #listeners = new Set<{ readonly listener: (event: Event) => void }>()

  watch(listener: (event: Event) => void): () => void {
    // Each call gets a separate entry, because the same function may be added twice.
    const entry = { listener }
    this.#listeners.add(entry)
    return () => this.#listeners.delete(entry)
  }

  emit(event: Event): void {
    for (const { listener } of this.#listeners) listener(event)
  }
}
