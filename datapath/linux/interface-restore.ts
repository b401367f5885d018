/**
 * Saves and restores the settings of host interfaces that the datapath borrows. The original settings are
 * stored in the interface's alias, where they outlive the agent and move with the interface.
 *
 *   midonet:{"up":false,"ipv6":true,…}      the original alias is one of the fields
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { isVethName, tunnelKindOf } from '../../names/interface-name.ts'
import { parseCidr6 } from '../../packet/address6.ts'
import { ip6Bytes, ip6Text } from './ip6-bytes.ts'
import {
  decodeAttributes,
  findAttribute,
  flag,
  NetlinkError,
  type NetlinkMessage,
  NetlinkSocket,
  PayloadWriter,
  payloadText,
  payloadU32,
} from './netlink.ts'
import { routeProtocol } from './rtnetlink.ts'
import { settingFile } from './sysctl.ts'
import { ensureClsact, removeClsact, removeFilter } from './tc.ts'

/** The maximum length of an alias: IFALIASZ without the terminator. */
const aliasMax = 255
const mark = 'midonet:'

const message = { newLink: 16, getLink: 18, newAddress: 20, getAddress: 22 } as const
const ifla = { name: 3, alias: 20 } as const // IFLA_IFNAME, IFLA_IFALIAS
const flags = { up: 0x1, promiscuous: 0x100 } as const // IFF_UP, IFF_PROMISC
const inet6 = 10
const ifaAddress = 1
const ifaPermanent = 0x80 // IFA_F_PERMANENT
const noDad = 0x02 // IFA_F_NODAD
const scopeLink = 253 // RT_SCOPE_LINK

interface SavedSettings {
  readonly up: boolean
  readonly promiscuous: boolean
  readonly ipv6: boolean
  /** Whether the interface had no `clsact` qdisc. */
  readonly qdisc: boolean
  readonly addresses6: readonly string[]
  readonly alias: string
}

/** Returns whether the agent created the interface with this name. */
export function isOwn(name: string): boolean {
  return isOwnName(name)
}

/**
 * Saves an interface's settings and puts it in promiscuous mode. `runsPrograms` is whether the datapath needs
 * `clsact` on it. Settings that were saved earlier are preserved. @throws NetlinkError
 */
export function borrow(
  socket: NetlinkSocket,
  index: number,
  name: string,
  runsPrograms: boolean,
): void {
  if (isOwn(name)) return
  const state = readLink(socket, index)
  if (state === undefined || state.alias.startsWith(mark)) return
  const before: SavedSettings = {
    up: (state.flags & flags.up) !== 0,
    promiscuous: (state.flags & flags.promiscuous) !== 0,
    ipv6: readSetting(name) === '0',
    qdisc: runsPrograms && ensureClsact(socket, index),
    addresses6: addresses6(socket, index),
    alias: state.alias,
  }
  const text = mark + JSON.stringify(before)
  // If the settings do not fit the alias, the addresses and the original alias are omitted.
  const short = mark + JSON.stringify({ ...before, addresses6: [], alias: '' })
  change(socket, index, 0, 0, Buffer.byteLength(text) <= aliasMax ? text : short)
  change(socket, index, flags.promiscuous, flags.promiscuous, undefined)
}

/** Restores an interface. It is not an error if the interface is gone or was never borrowed. */
export function restore(socket: NetlinkSocket, index: number): void {
  attempt(`the settings of interface ${index}`, 'its alias lists them', () =>
    applySavedSettings(socket, index),
  )
}

function applySavedSettings(socket: NetlinkSocket, index: number): void {
  const state = readLink(socket, index)
  const before = state && readSavedSettings(state.alias)
  if (state === undefined || before === undefined) return
  const { name } = state
  if (before.qdisc)
    attempt(`the qdiscs of ${name}`, `run: tc qdisc del dev ${name} clsact`, () =>
      removeClsact(socket, index),
    )
  const set = (before.up ? flags.up : 0) | (before.promiscuous ? flags.promiscuous : 0)
  change(socket, index, set, flags.up | flags.promiscuous, before.alias)
  // The addresses come last, because an interface loses them when it goes down.
  if (!before.ipv6) return
  writeSetting(name, '0')
  for (const cidr of before.addresses6)
    attempt(
      `the address ${cidr} of ${name}`,
      `enable IPv6 on the interface, and run: ip address add ${cidr} dev ${name}`,
      () => addAddress6(socket, index, cidr),
    )
}

/** Runs a step of `restore`. A failure is a warning, because it must not stop the removal of the port. */
function attempt(subject: string, remedy: string, step: () => void): void {
  try {
    step()
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    // The interface can disappear at any time, and the user may have added an address again.
    if (error.code === 'ENODEV' || error.code === 'EEXIST') return
    console.error(`midonet: warning: cannot restore ${subject} (${error.message}); ${remedy}`)
  }
}

/** Restores all borrowed interfaces in the thread's network namespace, and returns their names. */
export function restoreAll(): readonly string[] {
  const socket = new NetlinkSocket(routeProtocol)
  try {
    const borrowed = socket
      .dump('list links', message.getLink, header(0, 0, 0).finish())
      .map(decodeLinkState)
      .filter(({ alias }) => readSavedSettings(alias) !== undefined)
    for (const { index } of borrowed) {
      removeFilter(socket, index, 'ingress')
      restore(socket, index)
    }
    return borrowed.map(({ name }) => name)
  } finally {
    socket.close()
  }
}

/** Parses the settings in an alias. All fields are validated, because other programs can write the alias. */
export function readSavedSettings(alias: string): SavedSettings | undefined {
  if (!alias.startsWith(mark)) return undefined
  let value: Readonly<Record<string, unknown>>
  try {
    value = { ...JSON.parse(alias.slice(mark.length)) }
  } catch {
    return undefined
  }
  const { up, promiscuous, ipv6, qdisc, addresses6: list, alias: own } = value
  return {
    up: up === true,
    promiscuous: promiscuous === true,
    ipv6: ipv6 === true,
    qdisc: qdisc === true,
    addresses6: Array.isArray(list) ? list.map(String) : [],
    alias: typeof own === 'string' ? own : '',
  }
}

function readLink(socket: NetlinkSocket, index: number) {
  const [reply] = socket.query('read link', message.getLink, header(index, 0, 0).finish())
  return reply && decodeLinkState(reply)
}

function decodeLinkState({ payload }: NetlinkMessage) {
  const attributes = decodeAttributes(payload.subarray(16))
  return {
    index: payloadU32(payload.subarray(4)) ?? 0,
    name: payloadText(findAttribute(attributes, ifla.name)) ?? '',
    flags: payloadU32(payload.subarray(8)) ?? 0,
    alias: payloadText(findAttribute(attributes, ifla.alias)) ?? '',
  }
}

function change(
  socket: NetlinkSocket,
  index: number,
  set: number,
  mask: number,
  alias: string | undefined,
): void {
  const payload = header(index, set, mask)
  // An empty attribute removes the alias.
  if (alias !== undefined) payload.attribute(ifla.alias, Buffer.from(alias))
  socket.change(`change link ${index}`, message.newLink, 0, payload.finish())
}

/** Returns the static IPv6 addresses, except link-local ones. */
function addresses6(socket: NetlinkSocket, index: number): readonly string[] {
  const payload = new PayloadWriter().u8(inet6).u8(0).u8(0).u8(0).u32(0).finish()
  const replies = socket.dump('list addresses', message.getAddress, payload)
  return replies.flatMap(({ payload: reply }) => {
    if (payloadU32(reply.subarray(4)) !== index) return []
    const isStatic = ((reply[2] ?? 0) & ifaPermanent) !== 0 && reply[3] !== scopeLink
    const address = findAttribute(decodeAttributes(reply.subarray(8)), ifaAddress)
    return isStatic && address?.length === 16 ? [`${ip6Text(address)}/${reply[1] ?? 0}`] : []
  })
}

function addAddress6(socket: NetlinkSocket, index: number, text: string): void {
  const cidr = parseCidr6(text)
  if (cidr === undefined) return
  // The interface had this address before, so duplicate address detection is skipped.
  const payload = new PayloadWriter().u8(inet6).u8(cidr.prefixLength).u8(noDad).u8(0).u32(index)
  payload.attribute(ifaAddress, ip6Bytes(cidr.address))
  socket.change('add address', message.newAddress, flag.create, payload.finish())
}

/** struct ifinfomsg */
function header(index: number, set: number, mask: number): PayloadWriter {
  return new PayloadWriter().u8(0).u8(0).u16(0).u32(index).u32(set).u32(mask)
}

function readSetting(name: string): string {
  try {
    return readFileSync(settingFile(`net/ipv6/conf/${name}/disable_ipv6`), 'utf8').trim()
  } catch {
    return ''
  }
}

function writeSetting(name: string, value: string): void {
  try {
    writeFileSync(settingFile(`net/ipv6/conf/${name}/disable_ipv6`), value)
  } catch {
    // Without IPv6, or with a read-only /proc, the setting was never changed.
  }
}

/** Returns true for the interfaces that the agent creates and removes itself. */
function isOwnName(name: string): boolean {
  return isVethName(name) || tunnelKindOf(name) !== undefined
}
