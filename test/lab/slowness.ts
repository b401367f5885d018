/** The factor by which timeouts are extended on an emulated machine. */
export const guestSlowness = 6

/** The factor for this machine. */
export const slowness = process.env.MIDONET_VM === undefined ? 1 : guestSlowness
