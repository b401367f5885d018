/** Validation of the API requests that do not concern topology objects. */

import { z } from 'zod'
import { jobIdPattern } from '../names/job.ts'
import { parseSince } from '../text/since.ts'
import { describeInvalidField, errorMessage } from '../values/error.ts'
import { dpctlCommands } from './dpctl-command.ts'
import { ApiError } from './error.ts'
import { inspectedTypes } from './inspect-view.ts'
import { transactionSchema } from './operation.ts'

const address = z.string().max(64).optional()
const place = { address, advertise: address }
const flag = z
  .enum(['true', 'false'])
  .transform((word) => word === 'true')
  .optional()
const serviceName = z
  .string()
  .regex(/^\w[\w.-]{0,252}$/, 'must be a name with letters, digits and _ . -')
const words = z.array(z.string().max(4096)).max(4096).exactOptional()
const declaredService = z.object({
  name: serviceName,
  ingress: words,
  egress: words,
  published: z
    .array(
      z.object({
        port: z.int().min(1).max(65_535),
        protocol: z.string().max(8),
        hostAddress: z.string().max(64),
      }),
    )
    .default([]),
})
const jobId = z.string().regex(jobIdPattern)

/** The schema of each request. */
export const requests = {
  apply: transactionSchema.extend({
    promised: z.strictObject({
      edited: z.array(z.strictObject({ kind: z.string(), id: z.string() })),
      before: z.string(),
      after: z.string(),
      lost: z.array(z.string()),
    }),
  }),
  trace: z.object({ port: z.string().min(1).max(192), packet: z.string().min(1) }),
  path: z.object({ from: z.string().min(1).max(192), to: z.string().min(1).max(192) }),
  flows: z.object({
    from: z.string().min(1).max(192).optional(),
    to: z.string().min(1).max(192).optional(),
    name: z.string().min(1).max(192).optional(),
    port: z.coerce.number('must be a number').int().min(1).max(65_535).optional(),
    protocol: z.enum(['tcp', 'udp', 'sctp']).optional(),
    since: z.string().max(64).transform(sinceMs).optional(),
    dropped: flag,
    all: flag,
  }),
  events: z.object({
    since: z.string().max(64).transform(sinceMs).optional(),
    after: z.coerce.number().int().min(0).optional(),
    name: z.string().min(1).max(255).optional(),
    type: z.string().min(1).max(64).optional(),
  }),
  containers: z.object({ all: z.enum(['true', 'false']).optional() }),
  resolve: z.object({ name: z.string().min(1, 'must not be empty').max(255) }),
  inspect: z.object({
    name: z.string().min(1, 'must not be empty').max(1024),
    type: z.enum(inspectedTypes).optional(),
    host: z.string().min(1, 'must not be empty').max(255).optional(),
  }),
  policy: z.object({ name: z.string().min(1, 'must not be empty').max(255).optional() }),
  observation: z.object({ network: z.string().min(1, 'must not be empty').max(255), all: flag }),
  observedProject: z.object({
    project: z.string().min(1, 'must not be empty').max(255),
    all: flag,
  }),
  observed: z.object({
    name: z.string().min(1, 'must not be empty').max(255).optional(),
    all: flag,
  }),
  release: z.object({
    project: z.string().min(1, 'must not be empty').max(255),
    service: z.string().min(1, 'must not be empty').max(255).optional(),
  }),
  reset: z.object({
    network: z.string().min(1, 'must not be empty').max(255),
    project: z.string().min(1, 'must not be empty').max(255).optional(),
  }),
  plan: z.object({
    project: serviceName,
    all: z.boolean().optional(),
    services: z.array(declaredService).max(1024).optional(),
    observed: z.boolean().optional(),
    allow: z
      .array(
        z.object({
          service: z.string().min(1, 'must not be empty').max(255),
          direction: z.enum(['ingress', 'egress']),
          entry: z.string().max(4096),
        }),
      )
      .max(1024)
      .optional(),
  }),
  storedList: z.strictObject({ entries: z.array(z.string().max(4096)).max(4096) }),
  report: z.object({ container: z.string().min(1, 'must not be empty').max(255) }),
  startJob: z.object({
    id: jobId,
    allow: z.array(z.string()).max(1024),
    observes: z.boolean(),
    name: z.string().max(255).default(''),
    entries: z.array(z.string().max(4096)).max(16_384).default([]),
    ports: z.array(z.string().max(32)).max(64).default([]),
    hasServices: z.boolean().default(false),
  }),
  endJob: z.object({ id: jobId, network: z.string().min(1).max(64) }),
  dpctl: z.object({
    command: z.enum(dpctlCommands),
    words: z.array(z.string().max(8192)).max(2),
  }),
  console: z.object({
    port: z.coerce.number('must be a number from 1 to 65535').int().min(0).max(65_535).default(0),
  }),
  policyPage: z.object({
    minutes: z.number().positive(),
    without: z.array(z.string().max(1024)).max(4096),
  }),
  restore: z.object({ text: z.string() }),
  cluster: z.discriminatedUnion('operation', [
    z.object({ operation: z.literal('init'), ...place, encrypts: z.boolean() }),
    z.object({ operation: z.literal('join'), ...place, token: z.string().max(4096) }),
    z.object({ operation: z.literal('restore'), ...place, text: z.string(), force: z.boolean() }),
    z.object({ operation: z.literal('leave'), force: z.boolean() }),
    z.object({ operation: z.literal('recover') }),
    z.object({ operation: z.literal('rotate') }),
    z.object({ operation: z.literal('follow') }),
    z.object({
      operation: z.literal('address'),
      ...place,
      peers: z.array(z.string().max(64)).max(16),
    }),
    z.object({ operation: z.literal('reconnect') }),
    z.object({ operation: z.literal('backup') }),
    z.object({ operation: z.literal('replace-voter'), host: z.string().min(1).max(253) }),
    z.object({ operation: z.literal('voters'), count: z.literal([3, 5]) }),
    z.object({
      operation: z.literal('token'),
      ttlMs: z
        .int()
        .min(1)
        .max(365 * 86_400_000),
      noVote: z.boolean().optional(),
      uses: z.int().min(1).optional(),
    }),
    z.object({ operation: z.literal('tokens') }),
    z.object({ operation: z.literal('revoke'), id: z.string().max(4096) }),
  ]),
  removeHost: z.object({ host: z.string().min(1).max(253), force: z.boolean().default(false) }),
  admitHost: z.object({ host: z.string().min(1).max(253) }),
  repair: z.object({ source: z.string().min(1).max(64).optional() }),
} as const

/** Validates a request body. @throws ApiError code `INVALID_REQUEST`, which names the call and the field */
export function readRequest<T>(call: string, schema: z.ZodType<T>, body: unknown): T {
  const result = schema.safeParse(body)
  if (result.success) return result.data
  throw new ApiError('INVALID_REQUEST', `${call}: ${describeInvalidField(result.error)}`)
}

function sinceMs(text: string, context: z.RefinementCtx): number {
  try {
    return parseSince(text, Date.now())
  } catch (error) {
    context.addIssue({ code: 'custom', message: errorMessage(error) })
    return z.NEVER
  }
}
