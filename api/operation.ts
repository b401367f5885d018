/** One change of one object, as a request asks for it, done on a draft. */
import { randomUUID } from 'node:crypto'
import { z } from 'zod'
import { putGroup } from '../topology/address-group.ts'
import { speakerInterface } from '../topology/bgp.ts'
import { deleteWhole } from '../topology/cascade.ts'
import { type Kind, kinds, type ObjectOf } from '../topology/model.ts'
import { parseObject } from '../topology/parse.ts'
import { ephemeralKinds } from '../topology/schema/host.ts'
import type { Draft } from '../topology/store/store.ts'
import { bindPort } from '../topology/tunnel.ts'
import { plugVtep, unplugVteps } from '../topology/vtep.ts'
import { ApiError } from './error.ts'
import { checkPrecondition, type Precondition } from './etag.ts'
import { getWhole } from './expand.ts'
import { mergePatch } from './merge-patch.ts'
import { tellable, withStanding } from './secret.ts'

export const limits = { operationsMax: 1000 } as const

export interface Operation {
  /** `put` replaces or makes, `create` must not find it, `patch` and `delete` must. */
  readonly op: 'create' | 'put' | 'patch' | 'delete'
  readonly kind: Kind
  readonly id: string
  /** The object, or the merge patch (RFC 7396). */
  readonly value?: unknown
  readonly precondition: Precondition
  /** Of `delete`: with all that is part of it. */
  readonly cascade?: boolean
}

export interface Done {
  readonly kind: Kind
  readonly id: string
  /** Undefined when it is gone. */
  readonly value: ObjectOf<Kind> | undefined
  readonly created: boolean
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
    .max(limits.operationsMax),
})

/** Kept by the agents themselves, by Docker or by Neutron: to be read only. */
const kept: ReadonlySet<string> = new Set<Kind>([
  'host',
  'pool',
  'address',
  'network',
  'endpoint',
  'dockerName',
  'uplink',
  'groupedAddress',
  'vtepPort',
  'neutron',
  'natShare',
  ...ephemeralKinds,
])

/** Whether requests may change objects of this kind. */
export function isWritable(kind: Kind): boolean {
  return !kept.has(kind)
}

/** @throws ApiError code `NOT_FOUND` that lists the kinds */
export function readKind(text: string): Kind {
  const kind = kinds.find((name) => name === text)
  if (kind !== undefined) return kind
  throw new ApiError('NOT_FOUND', `no kind ${text.slice(0, 40)}; there are ${kinds.join(', ')}`)
}

/** The operations of a transaction's body. @throws ApiError */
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

/** @throws ApiError, InvalidObjectError; the rules of the topology are checked at the commit. */
export function applyOperations(draft: Draft, operations: readonly Operation[]): readonly Done[] {
  const done = operations.map((operation) => applyOperation(draft, operation))
  // At the end: a switch keeps its port when one binding replaces another.
  if (done.some(({ kind }) => kind === 'vtepBinding' || kind === 'vtep' || kind === 'bridge'))
    unplugVteps(draft)
  return done
}

function applyOperation(draft: Draft, operation: Operation): Done {
  const { op, kind, id: name, value, precondition, cascade } = operation
  if (!isWritable(kind))
    throw new ApiError('FORBIDDEN', `${kind} objects are kept by the agents; they can be read`)
  const standing = getWhole(draft, kind, name)
  checkPrecondition(precondition, standing && tellable(kind, standing))
  if (op === 'create' && standing !== undefined)
    throw new ApiError('CONFLICT', `${kind} ${name} is there already; choose another id`)
  if ((op === 'patch' || op === 'delete') && standing === undefined)
    throw new ApiError('NOT_FOUND', `no ${kind} has the id ${name}`)
  if (op === 'delete') {
    // Addresses that are written beside a group are no parts to be asked about.
    if (cascade === true || kind === 'addressGroup') deleteWhole(draft, kind, name)
    else draft.delete(kind, name)
    return { kind, id: name, value: undefined, created: false }
  }
  const wanted = withStanding(kind, value, standing)
  return put(draft, kind, name, op === 'patch' ? mergePatch(standing, wanted) : wanted, !standing)
}

function put(draft: Draft, kind: Kind, id: string, value: unknown, created: boolean): Done {
  const inside = fieldOf(value, 'id')
  if (inside !== undefined && inside !== id)
    throw new ApiError('INVALID_REQUEST', `${kind}: id: must be ${id}, or left out`)
  const whole = { ...speakerOf(draft, kind, id), ...Object(value), id }
  if (kind === 'addressGroup') putGroup(draft, parseObject(kind, whole))
  else draft.put(kind, parseObject(kind, whole))
  // A port gets its tunnel key when it is bound, by whomever.
  if (kind === 'binding') completeBinding(draft, id)
  if (kind === 'vtepBinding') plugVtep(draft, parseObject(kind, whole))
  const written = getWhole(draft, kind, id)
  return { kind, id, value: written && tellable(kind, written), created }
}

/** A linked port of a router is bound to a host alone: its interface is the link to who speaks BGP. */
function speakerOf(draft: Draft, kind: Kind, id: string): { readonly interface?: string } {
  const port = kind === 'binding' ? draft.get('port', id) : undefined
  const isLinked = port?.kind === 'router' && port.peer !== undefined
  return isLinked ? { interface: speakerInterface(id) } : {}
}

function completeBinding(draft: Draft, id: string): void {
  const binding = draft.get('binding', id)
  if (binding !== undefined) bindPort(draft, binding)
}

function fieldOf(value: unknown, field: string): unknown {
  return typeof value === 'object' && value !== null
    ? Object.getOwnPropertyDescriptor(value, field)?.value
    : undefined
}
