/** Puts into flow state what a walk wants remembered. */

import type { FlowState } from '../simulator/state/flow-state.ts'
import type { Tag } from '../simulator/table/tag.ts'
import type { Effect } from '../simulator/walk/effect.ts'
import type { OutcomeKind } from '../simulator/walk/outcome.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import { isAnswerable } from './responder.ts'

/**
 * Whether what a walk wants remembered is to be: of what is dropped nothing, but of what is
 * answered on its way, since the answer goes back by the translations that the packet came through.
 */
export function leavesState({ effects, delivered }: Simulation, outcome: OutcomeKind): boolean {
  if (outcome === 'forward') return delivered && effects.length > 0
  return outcome === 'consumed' && effects.some(isAnswerable)
}

/** Does to flow state what a walk wants. Puts the tags of what is another now into `tags`. */
export function commitState(
  state: FlowState,
  effects: readonly Effect[],
  nowMs: number,
  tags: Tag[] = [],
): Tag[] {
  for (const effect of effects) {
    if (effect.kind === 'addState') {
      if (effect.instead !== undefined) state.replace(effect.instead, effect.entry, tags)
      state.add(effect.entry, nowMs, tags)
    }
    if (effect.kind === 'addFragment') state.fragments.add(effect.track, nowMs)
    if (effect.kind === 'useState') state.use(effect.key, effect.flags, nowMs, tags)
    if (effect.kind === 'stick') effect.vip.stick(effect.client, effect.member, nowMs)
  }
  return tags
}
