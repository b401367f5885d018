/**
 * The network namespace of a router's daemon, and its links to the router's ports:
 *
 *   datapath: mb… ════ p… : the port's MAC and IP addresses
 *
 * A link is down while the port's interface is down, so the daemon detects the loss of its peer immediately.
 */
import { existsSync, readdirSync, rmSync, statfsSync } from 'node:fs'
import type { Link, Links } from '../datapath/link.ts'
import { GatewayError } from '../gateway/error.ts'
import type { Run } from '../gateway/host/exec.ts'
import { isVethName } from '../names/interface-name.ts'
import { shortHash } from '../topology/bgp.ts'
import { isIpv6 } from '../topology/cidr.ts'
import type { BgpPort } from './plan.ts'

const folder = '/run/netns'
const prefix = 'midonet-bgp-'
const daemonNamePattern = /^[0-9a-f]{6}-[0-9a-f]{11}$/
/** NSFS_MAGIC in linux/magic.h. */
const namespaceFileSystem = 0x6e736673
/** The link MTU for a port that is linked to another device. Packets of this size fit into any tunnel. */
const linkedMtu = 1280

/**
 * Returns the name for the namespace and directory of a router's daemon. The name includes the host, because
 * the agents of several hosts may share one namespace directory.
 */
export function speakerName(host: string, router: string): string {
  return `${hostPart(host)}${shortHash(router)}`
}

/** Returns the path of a daemon's namespace. */
export function namespaceOf(name: string): string {
  return `${folder}/${prefix}${name}`
}

/**
 * Returns the names of all existing daemons: those with a namespace of `host`, and those with a directory in
 * `runDir`. The directories also cover daemons that were started under a previous host id.
 */
export function existingDaemonNames(host: string | undefined, runDir: string): readonly string[] {
  const inFolder = filesOf(runDir).filter((name) => daemonNamePattern.test(name))
  const inNamespaces = filesOf(folder)
    .filter((file) => file.startsWith(prefix))
    .map((file) => file.slice(prefix.length))
    .filter((name) => host !== undefined && name.startsWith(hostPart(host)))
  return [...new Set([...inFolder, ...inNamespaces])]
}

function hostPart(host: string): string {
  return `${shortHash(host).slice(0, 6)}-`
}

function filesOf(path: string): readonly string[] {
  return existsSync(path) ? readdirSync(path) : []
}

/** Returns whether an interface is the datapath end of a link to a daemon. */
export function isSpeakerLink({ name, kind }: Pick<Link, 'name' | 'kind'>): boolean {
  return kind === 'veth' && isVethName(name, 'speaker')
}

/**
 * Returns whether the namespace can be entered. A mount that a previous agent made in another mount namespace
 * appears here as a plain file. The namespace is then attached again through the daemon's process.
 * @throws GatewayError
 */
export async function attachNamespace(
  run: Run,
  path: string,
  daemon: number | undefined,
): Promise<boolean> {
  if (!existsSync(path)) return false
  if (statfsSync(path).type === namespaceFileSystem) return true
  rmSync(path)
  if (daemon === undefined) return false
  await ip(run, 'netns', 'attach', nameOf(path), `${daemon}`)
  return true
}

/** Creates the namespace. @throws GatewayError */
export async function createNamespace(run: Run, path: string): Promise<void> {
  await ip(run, 'netns', 'add', nameOf(path))
  await ip(run, '-n', nameOf(path), 'link', 'set', 'lo', 'up')
}

/** Removes the namespace, and with it its links. @throws GatewayError */
export async function removeNamespace(run: Run, path: string): Promise<void> {
  if (existsSync(path)) await ip(run, 'netns', 'del', nameOf(path))
}

/** The kernel settings of the namespace. It acts as a host that does not forward. */
export const namespaceSettings: readonly (readonly [string, string])[] = [
  ['net/ipv4/ip_forward', '0'],
  // Routing to a peer may be asymmetric.
  ['net/ipv4/conf/all/rp_filter', '0'],
  ['net/ipv4/conf/default/rp_filter', '0'],
  // The subnets of ports may overlap, so ARP uses each address only on the link that has it.
  ['net/ipv4/conf/all/arp_ignore', '1'],
  ['net/ipv4/conf/all/arp_announce', '2'],
  // IPv6 is enabled only on the links that have an IPv6 peer.
  ['net/ipv6/conf/default/disable_ipv6', '1'],
  // The router has the same addresses, and its advertisements must not configure the daemon.
  ['net/ipv6/conf/all/accept_dad', '0'],
  ['net/ipv6/conf/default/accept_dad', '0'],
  ['net/ipv6/conf/default/accept_ra', '0'],
]

/** Access to both ends of the links: `outer` in the host's namespace, and `inner` in the daemon's. */
export interface LinkSides {
  readonly run: Run
  readonly outer: Links
  readonly inner: Links
  readonly path: string
  /** Changes a kernel setting of the daemon's namespace. */
  readonly configure: (setting: string, value: string) => void
}

/** Creates or repairs the link of each port and removes obsolete links. Returns the changes. */
export async function ensureLinks(
  sides: LinkSides,
  ports: readonly BgpPort[],
): Promise<readonly string[]> {
  const { inner } = sides
  const notes: string[] = []
  const wanted = new Set(ports.map((port) => port.inner))
  for (const { name } of inner.list())
    if (/^p[0-9a-f]{11}$/.test(name) && !wanted.has(name)) inner.remove(name)
  for (const port of ports)
    if (await ensureLink(sides, port)) notes.push(`link ${port.link} created`)
  return notes
}

/** Sets each link up or down to match its port's interface. Returns whether any link changed. */
export function followCarrier(outer: Links, ports: readonly BgpPort[]): boolean {
  let changed = false
  for (const { interface: name, link } of ports) {
    const found = name === undefined ? undefined : outer.find(name)
    const isUp = name === undefined || (found?.up === true && found.carrier !== false)
    const outerEnd = outer.find(link)
    if (outerEnd === undefined || outerEnd.up === isUp) continue
    if (isUp) outer.setUp(link)
    else outer.setDown(link)
    changed = true
  }
  return changed
}

async function ensureLink(sides: LinkSides, port: BgpPort): Promise<boolean> {
  const { run, outer, inner, path } = sides
  const { interface: name } = port
  const mtu = name === undefined ? linkedMtu : (outer.find(name)?.mtu ?? 1500)
  const outerEnd = outer.find(port.link)
  const other = inner.find(port.inner)
  const assigned = [...inner.addresses(), ...inner.addresses6()]
    .filter((address) => address.interface === port.inner && !address.cidr.startsWith('fe80:'))
    .map(({ cidr }) => cidr)
  const isNew = outerEnd === undefined || other?.mac !== port.mac || other.mtu !== mtu
  if (isNew) {
    outer.remove(port.link)
    inner.remove(port.inner)
    const end = ['name', port.inner, 'mtu', `${mtu}`, 'address', port.mac, 'netns', nameOf(path)]
    await ip(run, 'link', 'add', port.link, 'mtu', `${mtu}`, 'type', 'veth', 'peer', ...end)
  }
  // Addresses change in place, so that the sessions of the other family continue.
  const kept = isNew ? [] : assigned
  const obsolete = kept.filter((cidr) => !port.addresses.includes(cidr))
  if (!isNew && obsolete.length === 0 && kept.length === port.addresses.length) return false
  for (const cidr of obsolete) inner.removeAddress(port.inner, cidr)
  sides.configure(
    `net/ipv6/conf/${port.inner}/disable_ipv6`,
    port.addresses.some(isIpv6) ? '0' : '1',
  )
  for (const cidr of port.addresses) inner.addAddress(port.inner, cidr)
  inner.setUp(port.inner)
  return isNew
}

function nameOf(path: string): string {
  return path.slice(folder.length + 1)
}

async function ip(run: Run, ...args: string[]): Promise<void> {
  const { code, stderr } = await run('ip', args)
  if (code === undefined) {
    const message = 'BGP needs the command ip; install it: apt-get install iproute2'
    throw new GatewayError('COMMAND_MISSING', message)
  }
  if (code !== 0)
    throw new GatewayError('COMMAND_FAILED', `ip ${args.join(' ')}: ${stderr.trim().slice(0, 200)}`)
}
