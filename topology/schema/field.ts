/** Schemas of single fields: ids, names, addresses. */
import { z } from 'zod'
import { isGroupMac, parseCidr, parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { parseCidr6 } from '../../packet/address6.ts'

/** An object id: a UUID, a Docker id, or a derived id such as `<pool>_<address>`. */
export const idSchema = z
  .string()
  .regex(/^[0-9A-Za-z][0-9A-Za-z._:-]{0,191}$/, 'must be 1 to 192 ASCII letters, digits or . _ : -')
/** The name of an object. */
export const nameSchema = z
  .string()
  .regex(
    /^[0-9A-Za-z][0-9A-Za-z_. -]{0,62}$/,
    'must be 1 to 63 ASCII letters, digits, spaces or _ . - and start with a letter or digit',
  )
/** The name of a container or network. It has no spaces, so that it is valid in a hosts file. */
export const hostNameSchema = z
  .string()
  .regex(/^[0-9A-Za-z_][0-9A-Za-z_.-]{0,252}$/, 'must be 1 to 253 ASCII letters, digits or _ . -')
/** A unicast MAC address in lower case, with colons. */
export const macSchema = z.string().refine(isUnicastMac, {
  message: 'must be a unicast MAC address in lower case, such as 02:00:00:00:00:0a',
})
/** An IPv4 address. */
export const ipSchema = z.string().refine((text) => parseIp(text) !== undefined, {
  message: 'must be an IPv4 address such as 10.1.0.5',
})
/** An IPv6 address, not necessarily in canonical form. */
export const ip6Schema = z.string().refine((text) => parseIpv6(text) !== undefined, {
  message: 'must be an IPv6 address such as fd00::5',
})
/** An IPv4 address with a prefix length. Host bits may be set. */
export const cidrSchema = z.string().refine((text) => parseCidr(text) !== undefined, {
  message: 'must be an IPv4 network such as 10.1.0.0/24',
})
/** An IPv6 address with a prefix length. Host bits may be set. */
export const cidr6Schema = z.string().refine((text) => parseCidr6(text) !== undefined, {
  message: 'must be an IPv6 network such as fd00::/64',
})
/** An IPv4 or IPv6 address. */
export const eitherIpSchema = z
  .string()
  .refine((text) => parseIp(text) !== undefined || parseIpv6(text) !== undefined, {
    message: 'must be an IPv4 or IPv6 address such as 10.1.0.5 or fd00::5',
  })
/** An IPv4 or IPv6 address with a prefix length. */
export const eitherCidrSchema = z
  .string()
  .refine((text) => parseCidr(text) !== undefined || parseCidr6(text) !== undefined, {
    message: 'must be an IPv4 or IPv6 network such as 10.1.0.0/24 or fd00::/64',
  })
/** An MTU. RFC 791 requires at least 68 bytes on every link. */
export const mtuSchema = z.int().min(68).max(65_535)
/** An 802.1Q VLAN id. The ids 0 and 4095 are reserved. */
export const vlanSchema = z.int().min(1).max(4094)
/** A Linux interface name, which has at most IFNAMSIZ - 1 characters. */
export const interfaceSchema = z
  .string()
  .regex(/^[^\s/:]{1,15}$/, 'must be an interface name of 1 to 15 characters')

function isUnicastMac(text: string): boolean {
  const mac = parseMac(text)
  return mac !== undefined && mac !== 0 && !isGroupMac(mac) && text === text.toLowerCase()
}
