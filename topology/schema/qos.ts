/** Schemas of QoS policies, which mark and limit a port's traffic, and of trace requests. */

import { z } from 'zod'
import { idSchema, nameSchema } from './field.ts'
import { conditionSchema } from './policy.ts'

const bandwidthSchema = z.strictObject({
  kbps: z.int().min(1).max(400_000_000),
  /** The burst size. forwarder/meters.ts has the default. */
  burstKb: z.int().min(1).max(32_000_000).optional(),
})

/** A rate limit. */
export type Bandwidth = z.infer<typeof bandwidthSchema>

/** A QoS policy of a port, or of a bridge as the default for its ports. */
export const qosPolicySchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** The DSCP value to set in inbound IPv4 packets. The ECN bits are preserved. */
  dscp: z.int().min(0).max(63).optional(),
  /** The rate limit for the traffic that each port receives from its interface. Excess packets are dropped. */
  bandwidth: bandwidthSchema.optional(),
  /** The rate limit for the traffic that each port sends to its interface. */
  outboundBandwidth: bandwidthSchema.optional(),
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
