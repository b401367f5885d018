/**
 * Deletion of the objects that the agents generate, such as a container's port. Docker ignores errors when it
 * removes a container, so no reference may prevent the deletion. Each kind of reference is resolved instead:
 *
 *   mirror, trace request    deleted with its device or target, or when its condition can no longer match
 *   rule condition           loses the device; the rule is deleted if it can no longer match
 *   redirect                 becomes a drop, or is deleted if it fails open, as for a port that is down
 *   route, binding, DHCP, BGP, VTEP binding    deleted as parts of the device (cascade.ts)
 *   load balancer            detached from its router
 *   jump to a chain, filter  keeps the chain, which then drops everything
 */
import { deleteCascading, isOwner } from './cascade.ts'
import type { Condition, Mirror, Rule, TraceRequest } from './model.ts'
import { referenceMark } from './references.ts'
import type { Draft } from './store/store.ts'

/** A bridge, router or port. */
export type Device = TraceRequest['device']

/** Deletes a device, and resolves all references of users' objects to it. */
export function releaseDevice(draft: Draft, device: Device): void {
  draft.delete(device.kind, device.id)
  for (const { kind, id } of [...draft.holders(referenceMark(device.kind, device.id))]) {
    if (kind === 'mirror') releaseMirror(draft, draft.get(kind, id), device)
    else if (kind === 'traceRequest') releaseTrace(draft, draft.get(kind, id), device)
    else if (kind === 'rule') releaseRule(draft, draft.get(kind, id), device)
    else if (kind === 'loadBalancer') detachBalancer(draft, id)
    else if (kind === 'port' && device.kind === 'port') unlink(draft, id)
    else if (isOwner(device.kind, kind)) deleteCascading(draft, kind, id)
  }
}

/** Deletes generated chains and their rules. A chain that is still in use stays and drops everything. */
export function releaseChains(draft: Draft, ids: readonly string[]): void {
  // The chains may jump to each other, so all rules go first.
  for (const chain of ids)
    for (const { kind, id } of [...draft.holders(referenceMark('chain', chain))])
      if (kind === 'rule' && draft.get(kind, id)?.chain === chain) draft.delete(kind, id)
  for (const chain of ids) {
    if (!draft.isClaimed(referenceMark('chain', chain))) draft.delete('chain', chain)
    else draft.put('rule', { id: `${chain}-0`, chain, position: 0, action: { kind: 'drop' } })
  }
}

function releaseMirror(draft: Draft, mirror: Mirror | undefined, gone: Device): void {
  if (mirror === undefined) return
  const conditions = mirror.conditions?.flatMap((condition) => withoutDevice(condition, gone) ?? [])
  const isAttached =
    isSame(mirror.device, gone) || isSame({ kind: 'port', id: mirror.toPort }, gone)
  // A mirror without conditions would copy everything.
  if (isAttached || conditions?.length === 0) draft.delete('mirror', mirror.id)
  else draft.put('mirror', { ...mirror, conditions })
}

function releaseTrace(draft: Draft, trace: TraceRequest | undefined, gone: Device): void {
  if (trace === undefined) return
  const condition = withoutDevice(trace.condition ?? {}, gone)
  if (isSame(trace.device, gone) || condition === undefined) draft.delete('traceRequest', trace.id)
  else draft.put('traceRequest', { ...trace, condition })
}

function releaseRule(draft: Draft, rule: Rule | undefined, gone: Device): void {
  if (rule === undefined) return
  const { action } = rule
  const condition = withoutDevice(rule.condition ?? {}, gone)
  const isTarget = action.kind === 'redirect' && isSame({ kind: 'port', id: action.port }, gone)
  if (condition === undefined || (isTarget && action.failOpen === true))
    draft.delete('rule', rule.id)
  else draft.put('rule', { ...rule, condition, action: isTarget ? { kind: 'drop' } : action })
}

function detachBalancer(draft: Draft, id: string): void {
  const balancer = draft.get('loadBalancer', id)
  if (balancer === undefined) return
  const { router: _, ...detached } = balancer
  draft.put('loadBalancer', detached)
}

function unlink(draft: Draft, id: string): void {
  const port = draft.get('port', id)
  if (port === undefined) return
  const { peer: _, ...unlinked } = port
  draft.put('port', unlinked)
}

/**
 * Returns a condition that does not name a device, and matches the same packets once that device is gone.
 * Returns undefined if no packet can match.
 */
export function withoutDevice(condition: Condition, gone: Device): Condition | undefined {
  const rest = { ...condition }
  let isImpossible = false
  for (const field of gone.kind === 'port' ? (['inPorts', 'outPorts'] as const) : []) {
    const match = condition[field]
    if (match === undefined) continue
    const is = match.is.filter((id) => id !== gone.id)
    if (is.length > 0) rest[field] = { ...match, is }
    else delete rest[field]
    isImpossible ||= is.length === 0 && match.not !== true
  }
  if (isSame(condition.traversed?.is, gone)) {
    delete rest.traversed
    isImpossible ||= condition.traversed?.not !== true
  }
  if (!isImpossible) return rest
  if (condition.invert !== true) return undefined
  // The inverted condition always holds. Only the choice of fragments, which is not inverted, remains.
  const hasPorts = (condition.srcPorts ?? condition.dstPorts) !== undefined
  const fragments = condition.fragments ?? (hasPorts ? 'header' : undefined)
  return fragments === undefined ? {} : { fragments }
}

function isSame(device: Device | undefined, other: Device): boolean {
  return device?.kind === other.kind && device.id === other.id
}
