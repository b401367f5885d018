/** Which ports a host may give to connections where several hosts translate (topology/nat-share.ts). */
import { z } from 'zod'
import { idSchema } from './field.ts'

/** How many ranges a share lists at most. */
export const natShareLimits = { blocks: 1024, kept: 256 } as const

const portSchema = z.int().min(1).max(65_535)
const spanSchema = z.strictObject({ first: portSchema, last: portSchema })

/**
 * What one host has of the source ports of one zone, for all addresses that the zone translates to.
 * It is not tied to the host's lease: a host that has lost the store goes on giving out its ports.
 */
export const natShareSchema = z.strictObject({
  /** See `natShareId`. */
  id: idSchema,
  host: idSchema,
  /** Such as `router/<id>`. Without one this is the host's reserve, which it has in all zones. */
  zone: z.string().min(1).max(256).optional(),
  /** The ports that the host gives out, in the order in which it took them. */
  blocks: z.array(spanSchema).max(natShareLimits.blocks),
  /** Ports in nobody's blocks that connections still have, as far as this host knows. */
  kept: z.array(spanSchema).max(natShareLimits.kept),
  /** Of a reserve: grows while the host reaches the store, and so keeps all its blocks. */
  renewals: z.int().min(0).optional(),
})
