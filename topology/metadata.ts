/**
 * Source aliases for the metadata proxy. Tenants may have overlapping addresses, so the proxy sees each VM
 * address under an alias that identifies it:
 *
 *   0001 | index of the VM's address, 5 bits | tunnel key of its port, 23 bits
 */

/** The address of the metadata service. */
export const metadataAddress = '169.254.169.254'
/** `metadataAddress` as a number. */
export const metadataIp = 0xa9fe_a9fe
/** The TCP port of the metadata service. */
export const metadataTcpPort = 80
/** The MAC address of the proxy's interface. */
export const metadataMac = 0x02a8_9cde_3928
/** The maximum number of addresses per VM that get an alias. */
export const aliasesMax = 32

/** Returns the id of the port of a host's proxy, which is also the id of that port's bridge. */
export function metadataPortId(host: string): string {
  return `metadata:${host}`
}

/** Returns the IPv4 alias of a VM's address number `index`. */
export function aliasOf(tunnelKey: number, index: number): number {
  return 0x1000_0000 | (index << 23) | tunnelKey
}

/** The inverse of `aliasOf`. */
export function readAlias(alias: number): { readonly tunnelKey: number; readonly index: number } {
  return { tunnelKey: alias & 0x7f_ffff, index: (alias >>> 23) % aliasesMax }
}
