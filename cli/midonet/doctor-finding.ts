/** The results of the checks of `midonet doctor`. */
import type { ProblemCode } from '../../problems/index.ts'

/** The result of one check. `--json` prints these fields. */
export interface Finding {
  readonly what: string
  readonly state: 'ok' | 'warning' | 'problem' | 'not tried'
  /** The observation, followed by a remedy if it is a problem. */
  readonly detail: string
  /** The stable code, if the agent has reported the problem. */
  readonly code?: ProblemCode
}

/** A finding without the name of its check. */
export type CheckResult = Omit<Finding, 'what'>
