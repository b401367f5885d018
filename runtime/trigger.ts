/** The events that schedule a pass of a loop. */

/** An emitter of events, such as the store. `watch` returns a function that unsubscribes. */
export interface Source<Event> {
  watch(listener: (event: Event) => void): () => void
}

/** The side of a loop that its triggers use. */
export interface Triggered {
  /** Runs the handler of an event. If it throws, the failure is reported and a pass follows. */
  guard(handle: () => void): void
  within(ms: number): void
}

/** Subscribes a loop to events. Returns a function that unsubscribes it. */
export type Trigger = (loop: Triggered) => () => void

/** Schedules a pass within `delayMs` of each relevant event. */
export function onEvent<Event>(
  source: Source<Event>,
  isRelevant: (event: Event) => boolean = () => true,
  delayMs = 0,
): Trigger {
  return (loop) =>
    source.watch((event) =>
      loop.guard(() => {
        if (isRelevant(event)) loop.within(delayMs)
      }),
    )
}

/** Schedules a pass after each commit that has a relevant change. */
export function onStore<Change>(
  store: Source<{ readonly changes: readonly Change[] }>,
  isRelevant: (change: Change) => boolean,
  delayMs = 0,
): Trigger {
  return onEvent(store, ({ changes }) => changes.some((change) => isRelevant(change)), delayMs)
}

/** Schedules a pass after each relevant event of the host's links, addresses and routes. */
export function onLinks<Event>(
  links: Source<readonly Event[]>,
  isRelevant: (event: Event) => boolean,
  delayMs = 0,
): Trigger {
  return onEvent(links, (events) => events.some((event) => isRelevant(event)), delayMs)
}
