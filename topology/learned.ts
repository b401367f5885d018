/** The ids of what hosts learn from packets. */

/** Returns the id of a `learnedMac`. */
export function learnedMacId(bridge: string, vlan: number, mac: string): string {
  return `${bridge}_${vlan}_${mac}`
}

/** Returns the id of a `learnedNeighbor`. */
export function learnedNeighborId(router: string, address: string): string {
  return `${router}_${address}`
}
