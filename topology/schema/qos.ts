/** Schemas of QoS policies, which mark and limit a port's inbound traffic, and of trace requests. */
import { z } from 'zod'
import { idSchema, nameSchema } from './field.ts'
import { conditionSchema } from './policy.ts'

/** A QoS policy of a port, or of a bridge as the default for its ports. */
export const qosPolicySchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** The DSCP value to set in inbound IPv4 packets. The ECN bits are preserved. */
  dscp: z.int().min(0).max(63).optional(),
  /** The inbound rate limit of each port. Excess packets are dropped. */
  bandwidth: z
    .strictObject({
      kbps: z.int().min(1).max(400_000_000),
      /** The burst size. The default is 100 ms at the rate, and at least 128. */
      burstKb: z.int().min(1).max(32_000_000).optional(),
    })
    .optional(),
})

/** A request to record the traces of packets that match a condition at a device or port. */
export const traceRequestSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  device: z.strictObject({ kind: z.enum(['bridge', 'router', 'port']), id: idSchema }),
  condition: conditionSchema.optional(),
  /** The number of packets to trace. The count restarts when the request is enabled again. */
  limit: z.int().min(1).max(1000),
  enabled: z.boolean(),
})
