/**
 * Source aliases for the metadata proxy. Tenants may have overlapping addresses, so the proxy sees each VM
 * address under an alias that identifies it:
 *
 *   0001 | index of the VM's address, 5 bits | tunnel key of its port, 23 bits
 */

/** Where machines ask; as a number, too. */
export const metadataAddress = '169.254.169.254'
export const metadataIp = 0xa9fe_a9fe
export const metadataTcpPort = 80
/** Of the proxy's interface. */
export const metadataMac = 0x02a8_9cde_3928
/** Addresses of one machine that have an alias. */
export const aliasesMax = 32

/** The id of the port that a host's proxy is behind, and of that port's bridge. */
export function metadataPortId(host: string): string {
  return `metadata:${host}`
}

/** The IPv4 address under which the proxy sees address number `index` of a machine. */
export function aliasOf(tunnelKey: number, index: number): number {
  return 0x1000_0000 | (index << 23) | tunnelKey
}

/** What `aliasOf` was given. */
export function readAlias(alias: number): { readonly tunnelKey: number; readonly index: number } {
  return { tunnelKey: alias & 0x7f_ffff, index: (alias >>> 23) % aliasesMax }
}
