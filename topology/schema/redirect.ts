/** The schema of the rule action that redirects packets through a service. */
import { z } from 'zod'
import { idSchema, vlanSchema } from './field.ts'

/**
 * Redirects a packet to another port and bypasses that port's chains. The packet either leaves through the
 * port or enters as if it had come from there. Service insertion takes two such rules: one to the service's
 * port, and one from there back to the original port.
 */
export const redirectSchema = z.strictObject({
  kind: z.literal('redirect'),
  port: idSchema,
  direction: z.enum(['out', 'in']),
  /** If the port is unavailable, skips the rule instead of dropping the packet. */
  failOpen: z.boolean().optional(),
  /** A tag is popped before a new tag is pushed. The service uses the tag to classify its packets. */
  popVlan: z.boolean().optional(),
  pushVlan: vlanSchema.optional(),
  /** The priority of the pushed tag. */
  pushPriority: z.int().min(0).max(7).optional(),
})
