/** The limits that both the topology and the forwarding worker need. The worker loads no schema. */

/** The smallest useful burst. The kernel module meters a GSO packet as a whole, so the largest one must fit. */
export const burstKbMin = 528

/** The maximum number of ranges in a share. */
export const natShareLimits = { blocks: 1024, kept: 256 } as const
