/**
 * The loop that keeps this host's endpoints in step with the stored lists, and the problems of its default egress list.
 * The agent that changes a list updates the endpoints of all hosts. This loop covers an agent that ends in between,
 * and restores and merges.
 */

import { displayName, type Names } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import type { DefaultGap } from '../../problems/stored-list.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import type { Endpoint, PolicyList } from '../../topology/model.ts'
import { EntryError } from '../../topology/policy/entry.ts'
import { groupsRestrictEgress } from '../../topology/policy/groups.ts'
import { referencesIn } from '../../topology/policy/list.ts'
import { spell } from '../../topology/policy/name-check.ts'
import { expandList, expansionOf } from '../../topology/policy/stored.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import { applyStoredLists, isOutdated } from '../model/policy/stored-lists.ts'

const limits = {
  /** A pass waits for this pause in the commits of the agent that has changed a list, so as not to compete. */
  delayMs: 750,
  /** The longest wait for such a pause. */
  delayMsMax: 5_000,
  /** Until a pass succeeds, a removed entry stays allowed. */
  retry: { firstMs: 250, mostMs: 2_000 },
} as const

type State = Pick<DriverState, 'store' | 'host' | 'defaultEgress'>

/** Starts the loop, and registers the problems. */
export function followStoredLists(scope: Scope, state: State, names: Names): void {
  const { store, host } = state
  const isRelevant = ({ kind, value }: Change) =>
    kind === 'policyList' ||
    (kind === 'endpoint' && value?.host === host && isOutdated(store, value))
  let progressMs = -Infinity
  let waitingSinceMs: number | undefined
  const noteProgress = ({ kind, value, before }: Change) => {
    if (kind === 'endpoint' && value?.writtenPolicy !== undefined && before !== undefined)
      progressMs = scope.clock.now()
    return false
  }
  scope.loop({
    name: 'policy-stored-lists',
    triggers: [onStore(store, isRelevant, limits.delayMs), onStore(store, noteProgress)],
    retry: limits.retry,
    problem: (reason) => ({ code: 'stored-list-unapplied', reason }),
    async pass() {
      const nowMs = scope.clock.now()
      waitingSinceMs ??= nowMs
      const dueMs = Math.min(progressMs + limits.delayMs, waitingSinceMs + limits.delayMsMax)
      if (nowMs < dueMs) return dueMs - nowMs
      waitingSinceMs = undefined
      await applyStoredLists(store, referrers(store, 'endpoint', 'host', host))
      if (changedDefaults(store, state).length > 0)
        await store.transact((draft) => {
          for (const list of changedDefaults(draft, state)) draft.put('policyList', list)
        })
      return idle
    },
  })
  scope.addProblems('the stored lists', () => findProblems(state, names))
}

/** Returns the lists whose record of this host is wrong, corrected. It keeps other hosts from deleting a default. */
function changedDefaults(reader: Reader, { host, defaultEgress }: State): readonly PolicyList[] {
  const used = referencesIn(defaultEgress)
  return reader.list('policyList').flatMap(({ defaultOf = [], ...list }) => {
    const isUsed = used.includes(list.id)
    if (isUsed === defaultOf.includes(host)) return []
    const hosts = isUsed ? [...defaultOf, host] : defaultOf.filter((id) => id !== host)
    return { ...list, ...(hosts.length > 0 && { defaultOf: hosts }) }
  })
}

function findProblems({ store, host, defaultEgress }: State, names: Names): readonly Problem[] {
  if (defaultEgress === undefined && store.list('policyList').length === 0) return []
  const endpoints = referrers(store, 'endpoint', 'host', host)
  const unusable = endpoints.flatMap((endpoint) =>
    expansionOf(store, endpoint).failures.map(
      (failure): Problem => ({
        code: 'stored-list-unusable',
        container: displayName(endpoint.id, names),
        ...failure,
      }),
    ),
  )
  if (defaultEgress === undefined) return unusable
  const found = endpoints.flatMap((endpoint) => {
    const gap = gapOf(store, endpoint, defaultEgress)
    return gap === undefined ? [] : { gap, container: displayName(endpoint.id, names) }
  })
  const unenforced = [...new Set(found.map(({ gap }) => gap))].map((gap): Problem => {
    const all = found.filter((finding) => finding.gap === gap)
    const containers = [...new Set(all.map(({ container }) => container))].sort()
    return { code: 'default-egress-unenforced', containers, gap }
  })
  return [...unusable, ...findUnusableDefault(store, defaultEgress), ...unenforced]
}

function findUnusableDefault(reader: Reader, defaultEgress: readonly string[]): readonly Problem[] {
  try {
    expandList(reader, defaultEgress, 'egress')
    return []
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    return [{ code: 'default-egress-unusable', reason: error.message }]
  }
}

/** Returns why an endpoint has external connectivity with neither the host's default nor a filter of its own. */
function gapOf(
  reader: Reader,
  { network: id, policy, writtenPolicy, securityGroups, groupsLabel, checksNames }: Endpoint,
  defaultEgress: readonly string[],
): DefaultGap | undefined {
  const network = reader.get('network', id)
  if (network === undefined || network.internal) return undefined
  if (writtenPolicy?.isHostDefault) {
    const wanted = spell(defaultEgress, { checksNames })
    return `${writtenPolicy.egress}` === `${wanted}` ? undefined : 'started'
  }
  // Observe mode denies nothing with the default either.
  if (policy?.egress !== undefined || policy?.observes === true) return undefined
  if (network.gatewayMode === 'docker') return 'gateway'
  if ((securityGroups ?? groupsLabel) === undefined) return 'started'
  return securityGroups && !groupsRestrictEgress(reader, securityGroups) ? 'groups' : undefined
}
