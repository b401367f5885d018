/** DHCP and DHCPv6 options that an administrator gives by number or name, with values in text. */
import { parseIp, parseIpv6 } from './address.ts'
import { MalformedError, Writer } from './bytes.ts'
import type { DhcpOption } from './dhcp.ts'

/** The syntax of a value. Lists are comma-separated. `domains` are encoded as in RFC 3397. */
type Form =
  | 'address'
  | 'addresses'
  | 'addresses6'
  | 'u8'
  | 'u16'
  | 'u32'
  | 'bool'
  | 'text'
  | 'domains'
  | 'hex'

type Names = Readonly<Record<string, readonly [code: number, form: Form]>>

const named: Names = {
  'subnet-mask': [1, 'address'],
  'time-offset': [2, 'u32'],
  router: [3, 'addresses'],
  'time-server': [4, 'addresses'],
  'dns-server': [6, 'addresses'],
  'log-server': [7, 'addresses'],
  'lpr-server': [9, 'addresses'],
  hostname: [12, 'text'],
  'boot-file-size': [13, 'u16'],
  'domain-name': [15, 'text'],
  'swap-server': [16, 'address'],
  'root-path': [17, 'text'],
  'extension-path': [18, 'text'],
  'ip-forward-enable': [19, 'bool'],
  'non-local-source-routing': [20, 'bool'],
  'max-datagram-reassembly': [22, 'u16'],
  'default-ttl': [23, 'u8'],
  mtu: [26, 'u16'],
  broadcast: [28, 'address'],
  'router-discovery': [31, 'bool'],
  'arp-timeout': [35, 'u32'],
  'ethernet-encap': [36, 'bool'],
  'tcp-ttl': [37, 'u8'],
  'tcp-keepalive': [38, 'u32'],
  'nis-domain': [40, 'text'],
  'nis-server': [41, 'addresses'],
  'ntp-server': [42, 'addresses'],
  'vendor-encap': [43, 'hex'],
  'netbios-ns': [44, 'addresses'],
  'netbios-dd': [45, 'addresses'],
  'netbios-nodetype': [46, 'u8'],
  'netbios-scope': [47, 'text'],
  'x-windows-fs': [48, 'addresses'],
  'x-windows-dm': [49, 'addresses'],
  'lease-time': [51, 'u32'],
  t1: [58, 'u32'],
  t2: [59, 'u32'],
  'vendor-class': [60, 'text'],
  'nis+-domain': [64, 'text'],
  'nis+-server': [65, 'addresses'],
  'tftp-server': [66, 'text'],
  'bootfile-name': [67, 'text'],
  'mobile-ip-home': [68, 'addresses'],
  'smtp-server': [69, 'addresses'],
  'pop3-server': [70, 'addresses'],
  'nntp-server': [71, 'addresses'],
  'irc-server': [74, 'addresses'],
  'posix-timezone': [100, 'text'],
  'tzdb-timezone': [101, 'text'],
  'domain-search': [119, 'domains'],
  'sip-server': [120, 'hex'],
  'classless-static-route': [121, 'hex'],
  'tftp-server-address': [150, 'addresses'],
  'server-ip-address': [150, 'addresses'],
  wpad: [252, 'text'],
}

const named6: Names = {
  'sip-server-domain': [21, 'domains'],
  'sip-server': [22, 'addresses6'],
  'dns-server': [23, 'addresses6'],
  'domain-search': [24, 'domains'],
  'nis-server': [27, 'addresses6'],
  'nis+-server': [28, 'addresses6'],
  'nis-domain': [29, 'domains'],
  'nis+-domain': [30, 'domains'],
  'sntp-server': [31, 'addresses6'],
  'information-refresh-time': [32, 'u32'],
  'posix-timezone': [41, 'text'],
  'tzdb-timezone': [42, 'text'],
  'bootfile-url': [59, 'text'],
}

/** `reserved` are the options of the exchange itself. Overriding them would break the reply. */
const families = {
  4: { names: named, reserved: [0, 50, 52, 53, 54, 55, 57, 61, 82, 255] },
  6: { names: named6, reserved: [1, 2, 3, 4, 5, 6, 8, 9, 11, 12, 13, 14, 25, 26] },
}

/** The names that `encodeNamedOption` takes. */
export const optionNames: readonly string[] = Object.keys(named)

/**
 * Encodes an option by number or name. The value of an unnamed option is hex (`0x…`) or text. @throws
 * MalformedError if the option is unknown or the value is invalid
 */
export function encodeNamedOption(
  option: number | string,
  value: string,
  family: 4 | 6 = 4,
): DhcpOption {
  const { names, reserved } = families[family]
  const [code, form] = find(names, option)
  if (reserved.includes(code))
    throw new MalformedError(`option ${code} is reserved for the DHCP protocol`)
  const encoded = encodeValue(form, value)
  if (encoded === undefined)
    throw new MalformedError(`option ${option}: ${JSON.stringify(value)} is not ${wants[form]}`)
  if (encoded.length === 0) throw new MalformedError(`option ${option} needs a value`)
  return { code, value: encoded }
}

function find(names: Names, option: number | string): readonly [code: number, form: Form | 'any'] {
  if (typeof option === 'string' && Object.hasOwn(names, option)) return names[option] ?? [0, 'any']
  const code = Number(option)
  if (!Number.isInteger(code) || code < 1 || code > 254)
    throw new MalformedError(`unknown option ${option}: use a number or a name such as dns-server`)
  return Object.values(names).find(([known]) => known === code) ?? [code, 'any']
}

const wants: Readonly<Record<Form | 'any', string>> = {
  address: 'an IPv4 address',
  addresses: 'a list of IPv4 addresses such as 10.1.0.2,10.1.0.3',
  addresses6: 'a list of IPv6 addresses such as fd00::2,fd00::3',
  u8: 'a number up to 255',
  u16: 'a number up to 65535',
  u32: 'a number up to 4294967295',
  bool: '0 or 1',
  text: 'printable text',
  domains: 'a list of domains such as a.example,b.example',
  hex: 'bytes in hex such as 0x0a01',
  any: 'bytes in hex such as 0x0a01, or printable text',
}

function encodeValue(form: Form | 'any', text: string): Uint8Array | undefined {
  if (text.startsWith('0x')) return encodeHex(text.slice(2))
  switch (form) {
    case 'address':
    case 'addresses':
      return encodeAddresses(text, form === 'address' ? 1 : 32)
    case 'addresses6':
      return encodeAddresses6(text)
    case 'u8':
    case 'u16':
    case 'u32':
      return encodeNumber(text, { u8: 1, u16: 2, u32: 4 }[form])
    case 'bool':
      return text === '0' || text === '1' ? Uint8Array.of(Number(text)) : undefined
    case 'domains':
      return encodeDomains(text)
    case 'hex':
      return undefined
    case 'text':
    case 'any':
      return /^[\x20-\x7e]+$/.test(text) ? bytesOf(text) : undefined
  }
}

function encodeHex(text: string): Uint8Array | undefined {
  const digits = text.match(/[0-9a-f]{2}/gi) ?? []
  if (text === '' || digits.join('') !== text) return undefined
  return Uint8Array.from(digits, (byte) => Number.parseInt(byte, 16))
}

function bytesOf(text: string): Uint8Array {
  return new TextEncoder().encode(text)
}

function encodeAddresses(text: string, countMax: number): Uint8Array | undefined {
  const addresses = text.split(',').map((part) => parseIp(part.trim()))
  if (addresses.length > countMax) return undefined
  const value = new Uint8Array(4 * addresses.length)
  const view = new DataView(value.buffer)
  for (const [at, address] of addresses.entries()) {
    if (address === undefined) return undefined
    view.setUint32(4 * at, address)
  }
  return value
}

/** An address may be in brackets, as dnsmasq requires. */
function encodeAddresses6(text: string): Uint8Array | undefined {
  const addresses = text
    .split(',')
    .map((part) => parseIpv6(part.trim().replace(/^\[(.*)\]$/, '$1')))
  const value = new Uint8Array(16 * addresses.length)
  const writer = new Writer(value)
  for (const address of addresses) {
    if (address === undefined) return undefined
    writer.u128(address)
  }
  return value
}

function encodeNumber(text: string, size: number): Uint8Array | undefined {
  const number = Number(text)
  if (!/^\d{1,10}$/.test(text) || number >= 2 ** (8 * size)) return undefined
  return Uint8Array.from({ length: size }, (_, at) => number / 2 ** (8 * (size - 1 - at)))
}

/** RFC 1035 section 3.1, without pointers. */
function encodeDomains(text: string): Uint8Array | undefined {
  const bytes: number[] = []
  for (const domain of text.split(',').map((part) => part.trim())) {
    for (const label of domain.split('.')) {
      if (!/^[0-9a-z_-]{1,63}$/i.test(label)) return undefined
      bytes.push(label.length, ...bytesOf(label))
    }
    bytes.push(0)
  }
  return Uint8Array.from(bytes)
}
