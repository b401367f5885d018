/** The schema of a host's share of SNAT source ports (topology/nat-share.ts). */

import { z } from 'zod'
import { natShareLimits } from '../limits.ts'
import { idSchema } from './field.ts'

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
  /** A zone such as `router/<id>`. A share without a zone is the host's reserve, which is valid in all zones. */
  zone: z.string().min(1).max(256).optional(),
  /** The ports that the host allocates from, in the order in which they were granted. */
  blocks: z.array(spanSchema).max(natShareLimits.blocks),
  /** Ports outside of all blocks that connections known to this host still use. */
  kept: z.array(spanSchema).max(natShareLimits.kept),
  /** A counter in the reserve. The host increments it periodically to retain all its blocks. */
  renewals: z.int().min(0).optional(),
})
