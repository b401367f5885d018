/** The record of automatic repairs that `midonet status` and the agent's log show. */
import { escapeControls } from '../text/escape.ts'

/** An inconsistency that the agent found and corrected. One that persists is a `Problem` instead. */
export interface Repair {
  /** ISO 8601, UTC. */
  readonly time: string
  readonly what: string
}

/** Appends a repair to a list, and drops the oldest entry if the list then exceeds `limit`. */
export function recordRepair(
  list: Repair[],
  limit: number,
  what: string,
  nowMs = Date.now(),
): void {
  list.push({ time: new Date(nowMs).toISOString(), what: escapeControls(what) })
  if (list.length > limit) list.shift()
}
