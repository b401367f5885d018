/** The schema of mirrors, which copy a device's traffic to a port. */
import { z } from 'zod'
import { idSchema, nameSchema } from './field.ts'
import { conditionSchema } from './policy.ts'

/** A port mirror. */
export const mirrorSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** The mirror is inactive without a device. */
  device: z.strictObject({ kind: z.enum(['bridge', 'router', 'port']), id: idSchema }).optional(),
  /** The capture point: before or after the device's inbound or outbound chain. */
  point: z.enum(['preIn', 'postIn', 'preOut', 'postOut']),
  /** A packet is copied if it matches any condition, or if there are no conditions. */
  conditions: z.array(conditionSchema).max(16).optional(),
  /** The egress port of the copies. They bypass chains and mirrors, cause no replies, and are not routed. */
  toPort: idSchema,
})
