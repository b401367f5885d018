/**
 * The upcalls of ports that are about to be removed. A busy agent can learn of a short-lived container's end before it
 * has read the container's packets. They would then come from an unknown port, and their denials would be missing.
 */

import type { Upcall } from '../../datapath/datapath.ts'
import { inPort } from '../../packet/key-fields.ts'

/** The bound of the work for one removal. */
export const limits = { rounds: 4, perRound: 256 } as const

/** Handles up to `budget` upcalls, and shows each to `observe`. */
type Round = (budget: number, observe: (upcall: Upcall) => void) => void

/** Handles the waiting upcalls of some vports. Returns the vports that may have more. */
export function handleLastUpcalls(vports: ReadonlySet<number>, round: Round): ReadonlySet<number> {
  const seen = new Set<number>()
  for (let count = 1; vports.size > 0 && count <= limits.rounds; count++) {
    seen.clear()
    round(limits.perRound, ({ key }) => {
      if (vports.has(inPort(key))) seen.add(inPort(key))
    })
    // Vports take turns, but the first round may be needed to find those that are waiting.
    if (count > 1 && seen.size === 0) break
  }
  return seen
}
