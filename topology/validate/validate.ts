/**
 * Validation of each transaction's result.
 *
 * Only the changed objects and their dependents are checked, so the cost of a commit does not grow with the
 * topology.
 */

import { hostRemoved } from '../../problems/host.ts'
import { TopologyError } from '../error.ts'
import { parseMemberChain } from '../generated.ts'
import type { Kind } from '../model.ts'
import { claimsOf, referenceMark, referencesOf } from '../references.ts'
import { isEphemeral } from '../schema/host.ts'
import type { Indexed } from '../store/objects.ts'
import type { Change, Entry } from '../store/store.ts'
import { checkFormat } from './format.ts'
import { checkObject, dependentsOf } from './object.ts'
import { checkPoolOverlap } from './pool.ts'

/** Validates `changes`. `outcome` is the topology with the changes applied. @throws TopologyError */
export function checkRules(changes: readonly Change[], outcome: Indexed): void {
  checkOwners(changes, outcome)
  for (const change of changes) {
    const entry = entryOf(change)
    if (entry === undefined) checkUnused(change.kind, change.id, outcome)
    else checkPut(entry, change, outcome)
  }
  for (const change of changes) if (change.kind === 'port') checkLink(change, outcome)
}

/** Rejects new objects of a removed host. An import may contain a host whose removal was interrupted. */
function checkOwners(changes: readonly Change[], outcome: Indexed): void {
  const ownerOf = (kind: Kind, value: Change['value']) =>
    kind === 'host' ? value?.id : value !== undefined && 'host' in value ? value.host : undefined
  for (const { kind, value, before } of changes) {
    const owner = ownerOf(kind, value)
    if (owner === undefined || owner === ownerOf(kind, before)) continue
    const removed = outcome.get('removedHost', owner)
    if (removed === undefined) continue
    if (changes.some((change) => change.kind === 'removedHost' && change.id === owner)) continue
    throw new TopologyError('CONFLICT', hostRemoved(removed.name, owner, removed.time))
  }
}

function checkPut(entry: Entry, change: Change, outcome: Indexed): void {
  checkReferences(entry, outcome)
  checkClaims(entry, outcome)
  checkObject(entry, outcome)
  checkFormat(change, outcome)
  if (change.kind === 'pool' && change.value?.subnet !== change.before?.subnet) {
    if (change.value !== undefined) checkPoolOverlap(change.value, outcome)
  }
  for (const dependent of dependentsOf(change, outcome)) checkObject(dependent, outcome)
}

/** Rejects unlinking a network's gateway port, which would cut off the network's egress. */
function checkLink({ id, before, value }: Change<'port'>, outcome: Indexed): void {
  if (before?.peer === undefined || before.peer === value?.peer) return
  for (const { kind, id: user } of outcome.holders(referenceMark('port', id))) {
    if (kind !== 'network') continue
    const message = `port ${before.peer} is in use by network ${user}, which connects to its router through it`
    throw new TopologyError('IN_USE', `${message}; remove the network first`)
  }
}

function checkReferences(entry: Entry, outcome: Indexed): void {
  for (const { field, kind, id } of referencesOf(entry)) {
    if (outcome.get(kind, id) !== undefined) continue
    throw new TopologyError(
      'MISSING_REFERENCE',
      `${entry.kind} ${entry.id}: ${field}: ${kind} ${id} does not exist; create it first`,
    )
  }
}

function checkClaims(entry: Entry, outcome: Indexed): void {
  const { kind, id } = entry
  for (const { mark, problem } of claimsOf(entry)) {
    for (const holder of outcome.holders(mark)) {
      if (holder.kind === kind && holder.id === id) continue
      const message = `${kind} ${id}: ${problem} (used by ${holder.kind} ${holder.id})`
      throw new TopologyError('CONFLICT', message)
    }
  }
}

/** Remedies for references from objects that the agents manage. */
const remedies: Partial<Record<Kind, string>> = {
  endpoint: 'stop its container, or disconnect it from the network',
  vtepPort: 'delete the bindings of the switch first',
}

function checkUnused(kind: Kind, id: string, outcome: Indexed): void {
  for (const holder of outcome.holders(referenceMark(kind, id))) {
    const { kind: user, id: userId } = userOf(holder, outcome)
    // Ephemeral objects expire, or their host deletes them when it notices the deletion.
    if (isEphemeral(user)) continue
    const remedy = remedies[user] ?? 'delete or change that object first'
    const message = `${kind} ${id} is in use by ${user} ${userId}; ${remedy}`
    throw new TopologyError('IN_USE', message)
  }
}

/** A container's generated rules mean nothing to the user, so a message names the container instead. */
function userOf(holder: Entry, outcome: Indexed): Pick<Entry, 'kind' | 'id'> {
  const chain = holder.kind === 'rule' ? outcome.get('rule', holder.id)?.chain : undefined
  const member = outcome.get('endpoint', parseMemberChain(chain ?? '')?.endpoint)
  return member === undefined ? holder : { kind: 'endpoint', id: member.id }
}

function entryOf<K extends Kind>({ kind, id, value }: Change<K>): Entry<K> | undefined {
  return value === undefined ? undefined : { kind, id, value }
}
