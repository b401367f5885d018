/** Application of a simulation's effects to flow state. */

import type { FlowState } from '../simulator/state/flow-state.ts'
import type { Tag } from '../simulator/table/tag.ts'
import type { Effect } from '../simulator/walk/effect.ts'
import type { OutcomeKind } from '../simulator/walk/outcome.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import { isReplyEffect } from './responder.ts'

/**
 * Returns whether the effects are to be committed. A dropped packet leaves no state, unless it gets a reply,
 * which must return through the same translations.
 */
export function leavesState({ effects, delivered }: Simulation, outcome: OutcomeKind): boolean {
  if (outcome === 'forward') return delivered && effects.length > 0
  return outcome === 'consumed' && effects.some(isReplyEffect)
}

/** Applies effects to flow state, and pushes the tags of the changes. */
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
