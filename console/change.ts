/** The course of a change, from its preview to the outcome of its commit. */
import type { Outcome, Preview, TopologyView } from '../api/console-view.ts'
import { AgentError, callApi, fetchView } from './agent.ts'

/** How often, and at which interval, a request without a response is repeated. */
const limits = { repeats: 10, repeatMs: 1_000 } as const

/** The errors after which the agent may have committed the change nevertheless. */
const uncertain = ['UNREACHABLE', 'TIMEOUT', 'OUTCOME_UNKNOWN']

/** Returns the operations of a transaction for a topology, which may be newer than the page's. @throws InputError */
export type Plan = (topology: TopologyView) => readonly object[]

/** A change with its effect. */
export interface Previewed {
  readonly topology: TopologyView
  readonly operations: readonly object[]
  readonly preview: Preview
}

/** Previews a change of the current topology. @throws AgentError, InputError */
export async function previewPlan(plan: Plan): Promise<Previewed> {
  const { topology } = await fetchView()
  const operations = plan(topology)
  const preview = await callApi<Preview>('console/preview', { operations })
  return { topology, operations, preview }
}

/**
 * Applies a change. The agent recognizes one that it has applied, so a request without a response is repeated.
 * @throws AgentError if the change was certainly not applied
 */
export async function applyChange({
  operations,
  preview: { promised },
}: Previewed): Promise<Outcome['result'] | 'unknown'> {
  for (let repeats = 0; repeats <= limits.repeats; repeats++) {
    try {
      const { result } = await callApi<Outcome>('console/apply', { operations, promised })
      // Another change may have followed the first attempt.
      return repeats > 0 && result === 'objects-changed' ? 'unknown' : result
    } catch (error) {
      if (!(error instanceof AgentError)) throw error
      if (repeats === 0 && !uncertain.includes(error.code)) throw error
      if (!uncertain.includes(error.code)) break
    }
    await new Promise((resolve) => setTimeout(resolve, limits.repeatMs))
  }
  return 'unknown'
}
