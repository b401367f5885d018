/** The schema of this host's record of an object in etcd that it cannot read (topology/unreadable.ts). */
import { z } from 'zod'
import { idSchema } from './field.ts'

/** An object whose content is in doubt. Without `id`, it may be any object of the kind. */
const doubtSchema = z.strictObject({
  kind: z.enum(['chain', 'addressGroup', 'port', 'bridge', 'router']),
  id: idSchema.optional(),
})

/** It exists only in the host's copy of the store, so that it also applies after a start without etcd. */
export const unreadableObjectSchema = z.strictObject({
  /** A hash of `key`. */
  id: idSchema,
  /** The object's key in etcd. */
  key: z.string(),
  reason: z.string(),
  /** The devices that are or use one of these objects pass no traffic. */
  closes: z.array(doubtSchema),
})

/** An object whose content is in doubt. */
export type Doubt = z.infer<typeof doubtSchema>
