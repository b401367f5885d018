/** The schema of a host's share of SNAT source ports (topology/nat-share.ts). */
import { z } from 'zod'
import { idSchema } from './field.ts'

/** How many ranges a share lists at most. */
export const natShareLimits = { blocks: 1024, kept: 256 } as const

const portSchema = z.int().min(1).max(65_535)
const spanSchema = z.strictObject({ first: portSchema, last: portSchema })

/**
 * One host's share of the source ports of a zone, for all of the zone's SNAT addresses. It is not attached to
 * the host's lease, because a host keeps allocating its ports while the store is unreachable.
 */
export const natShareSchema = z.strictObject({
  /** See `natShareId`. */
  id: idSchema,
  host: idSchema,
  /** Such as `router/<id>`. Without one this is the host's reserve, which it has in all zones. */
  zone: z.string().min(1).max(256).optional(),
  /** The ports that the host gives out, in the order in which it took them. */
  blocks: z.array(spanSchema).max(natShareLimits.blocks),
  /** Ports outside of all blocks that connections known to this host still use. */
  kept: z.array(spanSchema).max(natShareLimits.kept),
  /** Of a reserve: grows while the host reaches the store, and so keeps all its blocks. */
  renewals: z.int().min(0).optional(),
})
