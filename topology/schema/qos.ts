/** Schemas of QoS policies, which mark and limit a port's inbound traffic, and of trace requests. */
import { z } from 'zod'
import { idSchema, nameSchema } from './field.ts'
import { conditionSchema } from './policy.ts'

/** Of ports, and of bridges for those of their ports that name none. */
export const qosPolicySchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** Written into IPv4 packets that enter; their ECN bits stay. */
  dscp: z.int().min(0).max(63).optional(),
  /** What may enter by each port; the rest is dropped. */
  bandwidth: z
    .strictObject({
      kbps: z.int().min(1).max(400_000_000),
      /** What may come at once. Default: 100 ms of the rate, 128 at least. */
      burstKb: z.int().min(1).max(32_000_000).optional(),
    })
    .optional(),
})

/** The walks of packets that meet the condition at a device or port are kept, up to the limit. */
export const traceRequestSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  device: z.strictObject({ kind: z.enum(['bridge', 'router', 'port']), id: idSchema }),
  condition: conditionSchema.optional(),
  /** The number of packets to trace. The count restarts when the request is enabled again. */
  limit: z.int().min(1).max(1000),
  enabled: z.boolean(),
})
