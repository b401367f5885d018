/**
 * Assertions for code that must continue. An exception between two steps of an update could leave a filter open, or
 * end the forwarding worker. A violation is therefore only reported. The tests turn it into a failure.
 */
import type { Problem } from '../problems/index.ts'

/** The name of the process warning for a violation. */
export const violationWarning = 'InvariantViolation'

const reported = new Set<string>()

/** Returns the violations in the current thread. */
export function violatedInvariants(): readonly Problem[] {
  return [...reported].map((statement) => ({ code: 'assertion-failed', statement }))
}

/** Reports the first violation of `statement`, which must be a constant. */
export function assertInvariant(holds: boolean, statement: string): void {
  if (holds || reported.has(statement)) return
  reported.add(statement)
  process.emitWarning(
    `MidoNet expected that ${statement}; please report this as a bug`,
    violationWarning,
  )
}
