/** How much longer things take in an emulated machine. */
export const slowness = process.env.MIDONET_VM === undefined ? 1 : 6
