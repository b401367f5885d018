/** The operations of the API, each of which changes one object in a transaction draft. */

import { randomUUID } from 'node:crypto'
import { z } from 'zod'
import { policyOptionNames } from '../names/option-names.ts'
import { putGroup } from '../topology/address-group.ts'
import { speakerInterface } from '../topology/bgp.ts'
import { deleteCascading } from '../topology/cascade.ts'
import { type Kind, kinds, type ObjectOf } from '../topology/model.ts'
import { parseObject } from '../topology/parse.ts'
import { isOfPolicy } from '../topology/policy/ids.ts'
import { ephemeralKinds } from '../topology/schema/host.ts'
import type { Draft } from '../topology/store/store.ts'
import { bindPort } from '../topology/tunnel.ts'
import { plugVtep, unplugVteps } from '../topology/vtep.ts'
import { fieldsOf } from '../values/fields.ts'
import { ApiError } from './error.ts'
import { checkPrecondition, type Precondition } from './etag.ts'
import { getExpanded } from './expand.ts'
import { mergePatch } from './merge-patch.ts'
import { redact, withStoredSecret } from './secret.ts'

/** The size limits of a transaction. They suffice to replace 10,000 rules with 10,000 others. */
export const limits = { operationsMax: 25_000, bodySizeMax: 16 * 1024 * 1024 } as const

/** A requested change to one object. */
export interface Operation {
  /** `put` replaces or creates. `create` requires a new id, and `patch` and `delete` require an existing one. */
  readonly op: 'create' | 'put' | 'patch' | 'delete'
  readonly kind: Kind
  readonly id: string
  /** The object, or the merge patch (RFC 7396). */
  readonly value?: unknown
  readonly precondition: Precondition
  /** True if `delete` also removes dependent objects. */
  readonly cascade?: boolean
}

/** The result of an operation. */
export interface OperationResult {
  readonly kind: Kind
  readonly id: string
  /** The new value, or undefined after a deletion. */
  readonly value: ObjectOf<Kind> | undefined
  readonly created: boolean
  /** The number of objects of each kind that a cascading deletion removed along with this object. */
  readonly dependents?: Partial<Record<Kind, number>>
}

const id = z.string().min(1).max(192)

/** The body of `POST /v1/transaction`. */
export const transactionSchema = z.strictObject({
  operations: z
    .array(
      z.strictObject({
        op: z.enum(['create', 'put', 'patch', 'delete']),
        kind: z.string().max(64),
        id: id.optional(),
        value: z.record(z.string(), z.unknown()).optional(),
        ifMatch: z.string().max(256).optional(),
        cascade: z.boolean().optional(),
      }),
    )
    .min(1)
    .max(limits.operationsMax, `a transaction can have at most ${limits.operationsMax} operations`),
})

/** The read-only kinds, which the agents, Docker or Neutron manage. */
const managedKinds: ReadonlySet<string> = new Set<Kind>([
  'host',
  'removedHost',
  'recovery',
  'hostKey',
  'pool',
  'poolClaim',
  'address',
  'network',
  'endpoint',
  'dockerName',
  'uplink',
  'groupedAddress',
  'vtepPort',
  'neutron',
  'natShare',
  'policyList',
  ...ephemeralKinds,
])

/** Returns true if API clients may change objects of this kind. */
export function isWritable(kind: Kind): boolean {
  return !managedKinds.has(kind)
}

/** Validates the name of a kind. @throws ApiError code `NOT_FOUND` */
export function readKind(text: string): Kind {
  const kind = kinds.find((name) => name === text)
  if (kind !== undefined) return kind
  throw new ApiError(
    'NOT_FOUND',
    `unknown object type ${text.slice(0, 40)}; use one of ${kinds.join(', ')}`,
  )
}

/** Converts the body of a transaction to operations. @throws ApiError */
export function readOperations({
  operations,
}: z.infer<typeof transactionSchema>): readonly Operation[] {
  return operations.map(({ op, kind, id: given, value, ifMatch, cascade }, at) => {
    const object = value ?? {}
    const inside = Object.getOwnPropertyDescriptor(object, 'id')?.value
    const name = given ?? (typeof inside === 'string' ? inside : undefined)
    if (name === undefined && op !== 'create')
      throw new ApiError('INVALID_REQUEST', `operations.${at}: ${op} needs an id`)
    if (op !== 'delete' && value === undefined)
      throw new ApiError('INVALID_REQUEST', `operations.${at}: ${op} needs a value`)
    return {
      op,
      kind: readKind(kind),
      id: name ?? randomUUID(),
      value: object,
      precondition: { ifMatch, ifNoneMatch: undefined },
      ...(cascade !== undefined && { cascade }),
    }
  })
}

/**
 * Applies operations to a draft. The commit validates the topology. `onFailure` receives the index of an
 * operation that fails.
 * @throws ApiError, InvalidObjectError
 */
export function applyOperations(
  draft: Draft,
  operations: readonly Operation[],
  onFailure?: (index: number) => void,
): readonly OperationResult[] {
  const done = operations.map((operation, index) => {
    try {
      return applyOperation(draft, operation)
    } catch (error) {
      onFailure?.(index)
      throw error
    }
  })
  // This runs last, so that a VTEP keeps its port when one binding replaces another.
  if (done.some(({ kind }) => kind === 'vtepBinding' || kind === 'vtep' || kind === 'bridge'))
    unplugVteps(draft)
  return done
}

function applyOperation(draft: Draft, operation: Operation): OperationResult {
  const { op, kind, id: name, value, precondition, cascade } = operation
  if (kind === 'policyList')
    throw new ApiError('FORBIDDEN', 'change a stored list with midonet policy, or at /policy/lists')
  if (!isWritable(kind))
    throw new ApiError('FORBIDDEN', `${kind} objects are read-only, because the agents manage them`)
  // Containers share these objects, and a later container with the same list would inherit a change.
  if (isOfPolicy(name) || (kind === 'rule' && isOfPolicy(String(fieldsOf(value).chain))))
    throw new ApiError(
      'FORBIDDEN',
      `the ${kind} belongs to a network policy and is read-only; change ${policyOptionNames.ingress} or ` +
        `${policyOptionNames.egress}, and create the container again`,
    )
  const current = getExpanded(draft, kind, name)
  checkPrecondition(precondition, current && redact(kind, current))
  if (op === 'create' && current !== undefined)
    throw new ApiError('CONFLICT', `${kind} ${name} already exists; choose another id`)
  if ((op === 'patch' || op === 'delete') && current === undefined)
    throw new ApiError('NOT_FOUND', `${kind} ${name} not found`)
  if (op === 'delete') {
    const result = { kind, id: name, value: undefined, created: false }
    // The separately stored addresses of a group are an implementation detail and need no `cascade`.
    if (cascade === true || kind === 'addressGroup')
      return { ...result, dependents: countByKind(deleteCascading(draft, kind, name)) }
    draft.delete(kind, name)
    return result
  }
  const wanted = withStoredSecret(kind, value, current)
  return put(draft, kind, name, op === 'patch' ? mergePatch(current, wanted) : wanted, !current)
}

function countByKind(deleted: readonly Kind[]): Partial<Record<Kind, number>> {
  const counts: Partial<Record<Kind, number>> = {}
  for (const kind of deleted.filter(isWritable)) counts[kind] = (counts[kind] ?? 0) + 1
  return counts
}

function put(
  draft: Draft,
  kind: Kind,
  id: string,
  value: unknown,
  created: boolean,
): OperationResult {
  const inside = fieldsOf(value).id
  if (inside !== undefined && inside !== id)
    throw new ApiError('INVALID_REQUEST', `${kind}: id: must be ${id}, or omitted`)
  const complete = { ...speakerOf(draft, kind, id), ...fieldsOf(value), id }
  if (kind === 'addressGroup') putGroup(draft, parseObject(kind, complete))
  else draft.put(kind, parseObject(kind, complete))
  // Every new binding gets a tunnel key.
  if (kind === 'binding') completeBinding(draft, id)
  if (kind === 'vtepBinding') plugVtep(draft, parseObject(kind, complete))
  const written = getExpanded(draft, kind, id)
  return { kind, id, value: written && redact(kind, written), created }
}

/** Returns the default interface of a binding. A linked router port is bound to the veth of its BGP speaker. */
function speakerOf(draft: Draft, kind: Kind, id: string): { readonly interface?: string } {
  const port = kind === 'binding' ? draft.get('port', id) : undefined
  const isLinked = port?.kind === 'router' && port.peer !== undefined
  return isLinked ? { interface: speakerInterface(id) } : {}
}

function completeBinding(draft: Draft, id: string): void {
  const binding = draft.get('binding', id)
  if (binding !== undefined) bindPort(draft, binding)
}
