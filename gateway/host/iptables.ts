/**
 * iptables rules that allow uplink traffic through the FORWARD chain, and the encrypted tunnel through INPUT.
 *
 * Docker sets the chain's policy to DROP, and other software ends it with a rule that rejects the rest. Rules
 * are added only then, and for ufw. They follow all of the administrator's rules, in DOCKER-USER or elsewhere,
 * whenever those were added. MidoNet's nftables table does the actual filtering.
 *
 * The kernel has legacy and nftables variants of these tables, and a packet must pass both. Docker may use a
 * different variant than `iptables` does, especially when the agent runs in a container.
 */

import createDebug from 'debug'
import { uplinkWildcards, wireGuardInterface } from '../../names/interface-name.ts'
import { GatewayError } from '../error.ts'
import { type KernelSettings, type Run, runToResult } from './exec.ts'
import { guardTable, hasGuard } from './forward-guard.ts'
import { families, listTable, tokenize } from './iptables-listing.ts'
import type { HostNetwork } from './network.ts'
import { dockerBridgePrefix } from './nft-match.ts'

const log = createDebug('midonet:gateway')

/** An IP version. */
export type Family = keyof typeof families

type Chain = 'FORWARD' | 'INPUT'

/** A filter table, with the command that manages it and that command's listing. */
export interface FilterTable {
  readonly command: string
  readonly lines: readonly string[]
}

/** The iptables pattern for the host ends of all uplinks. */
const anyUplink = uplinkWildcards.iptables
/** The comment that marks MidoNet's accept rules. */
const comment = ['-m', 'comment', '--comment', 'midonet']
/**
 * The comment of a no-op rule that records, for administrators and later agents, that MidoNet set the DROP
 * policy.
 */
const policyComment = 'midonet turned forwarding on for itself'
const policyMark = `-A FORWARD -m comment --comment "${policyComment}"`

/**
 * Lists the existing filter tables. If iptables is not installed, Docker has no rules there either.
 * @throws GatewayError
 */
export async function listFilters(
  run: Run,
  settings: KernelSettings,
  family: Family,
): Promise<readonly FilterTable[]> {
  const { command, legacy } = families[family]
  // Listing a legacy table that does not exist would create it.
  const hasLegacy = settings.tables(legacy).includes('filter')
  const tables: FilterTable[] = []
  for (const name of hasLegacy ? [command, `${command}-legacy`] : [command]) {
    const lines = await listTable(run, name)
    // `iptables` itself may be the legacy variant.
    if (lines !== undefined && !tables.some((table) => table.lines.join() === lines.join()))
      tables.push({ command: name, lines })
  }
  return tables
}

/**
 * Returns the interfaces of the networks that Docker or libvirt isolate from external traffic. MidoNet's
 * accept rules precede theirs and would otherwise open these networks.
 */
export function closedInterfaces(tables: readonly FilterTable[]): readonly string[] {
  const rules = tables
    .flatMap((table) => table.lines)
    .filter((line) => /^-A (DOCKER(?!-USER )\S*|LIBVIRT_FWI) /.test(line))
    .map(tokenize)
  const closed = new Set<string>()
  const open = new Set<string>()
  for (const { chain, matches, target } of rules) {
    const form = matches.map(({ option, isNegated }) => (isNegated ? `!${option}` : option)).join()
    const name = matches.at(-1)?.value ?? ''
    const verdict = target?.name ?? ''
    if (['-o', '!-i,-o'].includes(form) && ['DROP', 'REJECT'].includes(verdict)) closed.add(name)
    // The routed networks of libvirt accept all traffic.
    if (chain === 'LIBVIRT_FWI' && form === '-d,-o' && verdict === 'ACCEPT') open.add(name)
  }
  return [...closed].filter((name) => !open.has(name)).sort()
}

/**
 * Returns the bridges of other container networks, which must be reachable only through published ports. A
 * bridge qualifies if it has one of Docker's default names or appears in `named`.
 */
export function closedLinks(
  { links, routes }: HostNetwork,
  named: readonly string[],
): readonly string[] {
  const bridges = links.flatMap(({ kind, name }) => (kind === 'bridge' ? [name] : []))
  // A bridge that contains a physical interface may also carry the host's external traffic.
  const out = new Set(
    routes.flatMap((route) => (route.gateway === undefined ? [] : [route.interface])),
  )
  return bridges
    .filter((name) => isDockerBridgeName(name) || (named.includes(name) && !out.has(name)))
    .sort()
}

/** Returns whether a name is one of Docker's default names for bridges. */
export function isDockerBridgeName(name: string): boolean {
  return /^(docker0|docker_gwbridge|br-[0-9a-f]{12})$/.test(name)
}

/** Returns whether MidoNet set the DROP policy of one of a family's tables. */
export function ownsPolicy(tables: readonly FilterTable[]): boolean {
  return tables.some(({ lines }) => lines.includes(policyMark))
}

/** Returns MidoNet's rules for a table, in the format of its listing. `bridges` are Docker's. */
function wantedRules(
  { lines }: FilterTable,
  hasUplinks: boolean,
  bridges: readonly string[],
): readonly string[] {
  if (!mayDrop(lines, 'FORWARD')) return []
  // Docker adds exceptions only to a table that has its chains. There, it relies on the policy to drop the rest.
  const needsExceptions = lines.includes(policyMark) && !lines.includes('-N DOCKER')
  return [...(hasUplinks ? [anyUplink] : []), ...(needsExceptions ? bridges : [])].flatMap((name) =>
    ['-i', '-o'].map(
      (direction) => `-A FORWARD ${direction} ${name} ${comment.join(' ')} -j ACCEPT`,
    ),
  )
}

function rulesOf(lines: readonly string[], chain: Chain): readonly string[] {
  return lines.filter((line) => line.startsWith(`-A ${chain} `))
}

/** Returns whether a chain drops the traffic that no rule accepts. */
function mayDrop(lines: readonly string[], chain: Chain): boolean {
  // ufw lifts the policy during a reload. Without the rules, traffic would then stop until the next check.
  const hasUfw = rulesOf(lines, chain).some(isUfwDefault)
  return hasUfw || lines.includes(`-P ${chain} DROP`) || findFinalReject(lines, chain) >= 0
}

/** Returns the position of a chain's first rule that rejects all remaining traffic, or -1. ufw jumps to one. */
function findFinalReject(lines: readonly string[], chain: Chain): number {
  return rulesOf(lines, chain).findIndex((rule) => {
    const [, target = ''] = /^-A \w+ -j (\S+)/.exec(rule) ?? []
    if (!/^ufw6?-reject-/.test(target)) return target === 'DROP' || target === 'REJECT'
    return lines.some((line) => line.startsWith(`-A ${target} -j `))
  })
}

/** Returns whether a rule jumps to one of the chains that implement ufw's default policy. */
function isUfwDefault(rule: string): boolean {
  return /^-A \w+ -j ufw6?-(after-logging|reject|track)-(forward|input)$/.test(rule)
}

/**
 * Returns the position in a chain's reachable rules at which MidoNet's rules end. They precede ufw's default policy
 * unless other rules follow it, because ufw logs each packet there as blocked, and fail2ban may act on that log.
 */
function findEnd(reachable: readonly string[], managed: readonly string[]): number {
  const lastOther = reachable.findLastIndex(
    (rule) => !isUfwDefault(rule) && !managed.includes(rule),
  )
  const ufw = reachable.findIndex((rule, at) => at > lastOther && isUfwDefault(rule))
  return ufw < 0 ? reachable.length : ufw
}

/** Returns whether the host does not forward the packets of a family. */
export function isForwardingOff(settings: KernelSettings, family: Family): boolean {
  return settings.read(families[family].forwarding) === '0'
}

/**
 * Enables forwarding and returns whether it was off. Like Docker, this first sets the FORWARD policy to DROP.
 * Otherwise the host would become a router for its neighbours. If iptables cannot, `guard` must do the same or throw.
 */
export async function enableForwarding(
  run: Run,
  settings: KernelSettings,
  family: Family,
  guard: () => Promise<void>,
  interfaces: readonly string[] = [],
): Promise<boolean> {
  const { command, forwarding } = families[family]
  if (!isForwardingOff(settings, family)) return false
  if (family === 6) preserveAcceptRa(settings, interfaces)
  const { code } = await runToResult(run, command, ['-w', '5', '-P', 'FORWARD', 'DROP'])
  const mark = ['-A', 'FORWARD', '-m', 'comment', '--comment', policyComment]
  if (code === 0) await runToResult(run, command, ['-w', '5', ...mark])
  else await guard()
  log('IPv%d forwarding enabled, guarded by %s', family, code === 0 ? command : 'nft')
  settings.write(forwarding, '1')
  return true
}

/**
 * Sets accept_ra to 2 on the interfaces that accepted router advertisements. Otherwise the host would ignore
 * them once forwarding is enabled.
 */
function preserveAcceptRa(settings: KernelSettings, interfaces: readonly string[]): void {
  for (const name of ['default', ...interfaces]) {
    const advertised = `net/ipv6/conf/${name}/accept_ra`
    if (settings.read(advertised) === '1') settings.write(advertised, '2')
  }
}

/** What the exceptions to the FORWARD policy of one family depend on. */
export interface ForwardUsers {
  readonly hasUplinks: boolean
  /** The interfaces that Docker's or libvirt's rules name, in any table and family. */
  readonly closed: readonly string[]
  /** Whether the host has an interface that is named like Docker's bridges but is not one. */
  readonly hasLookalikes: boolean
}

/**
 * Reconciles MidoNet's rules in the filter tables. Returns whether one for the uplinks was missing or unreachable.
 * The exceptions for Docker's bridges stay for as long as MidoNet's policy does, even without uplinks.
 */
export async function openForward(
  run: Run,
  family: Family,
  tables: readonly FilterTable[],
  { hasUplinks, closed, hasLookalikes }: ForwardUsers,
): Promise<boolean> {
  const inNftables = ownsPolicy(tables) ? await bridgesInNftables(run, family, hasLookalikes) : []
  const bridges = [...new Set([...closed, ...inNftables])]
  let isRestored = false
  for (const table of tables) {
    const added = await placeRules(run, table, 'FORWARD', wantedRules(table, hasUplinks, bridges))
    isRestored ||= added.some(isForUplinks)
  }
  return isRestored
}

/**
 * Accepts the tunnel's UDP port and the probes of other hosts on the WireGuard interface, or without a port, removes
 * those rules. Returns whether one was missing or unreachable.
 */
export async function openInput(
  run: Run,
  tables: readonly FilterTable[],
  port: number | undefined,
): Promise<boolean> {
  const rules = [`-p udp -m udp --dport ${port}`, '-p icmp -m icmp --icmp-type 8'].map(
    (match) => `-A INPUT -i ${wireGuardInterface} ${match} ${comment.join(' ')} -j ACCEPT`,
  )
  let isRestored = false
  for (const table of tables) {
    const wanted = port !== undefined && mayDrop(table.lines, 'INPUT') ? rules : []
    if ((await placeRules(run, table, 'INPUT', wanted)).length > 0) isRestored = true
  }
  return isRestored
}

/**
 * Puts MidoNet's rules last, or just before a rule that rejects the rest. Returns those that were missing or
 * unreachable. Merely moving them behind a new rule of Docker or an administrator repairs nothing.
 */
async function placeRules(
  run: Run,
  table: FilterTable,
  chain: Chain,
  wanted: readonly string[],
): Promise<readonly string[]> {
  const rules = rulesOf(table.lines, chain)
  const last = findFinalReject(table.lines, chain)
  const reachable = last < 0 ? rules : rules.slice(0, last)
  const managed = managedRules(table, chain)
  const isManaged = (rule: string) => managed.includes(rule)
  const end = findEnd(reachable, managed)
  // `-D` deletes the first of two equal rules. A later copy therefore stays if its deletion would interrupt traffic.
  const isInUse = (rule: string) => wanted.includes(rule) && reachable.includes(rule)
  const later = rules.slice(end).filter((rule) => isManaged(rule) && !isInUse(rule))
  const earlier = [
    ...managed.filter((rule) => !rules.includes(rule)),
    ...rules.slice(0, end).filter(isManaged),
  ]
  const placed = rules.slice(Math.max(0, end - wanted.length), end)
  const isPlaced = wanted.every((rule) => placed.includes(rule))
  if (isPlaced && earlier.length + later.length === wanted.length) return []
  for (const rule of later) await change(run, table, '-D', rule)
  // Docker may delete rules after the listing, which would put a position at the end out of range.
  for (const [at, rule] of wanted.entries())
    await (end === rules.length
      ? change(run, table, '-A', rule)
      : change(run, table, '-I', rule, end + at + 1))
  for (const rule of earlier) await change(run, table, '-D', rule)
  return wanted.filter((rule) => !reachable.includes(rule))
}

/**
 * Removes the rules for uplinks from all tables. Returns a sentence for each family whose forwarding and policy stay
 * as MidoNet set them, because other software may rely on them by now.
 */
export async function closeForward(run: Run, settings: KernelSettings): Promise<readonly string[]> {
  const left: string[] = []
  for (const family of [4, 6] as const) {
    const tables = await listFilters(run, settings, family)
    await openInput(run, tables, undefined)
    for (const table of tables)
      for (const rule of managedRules(table, 'FORWARD'))
        if (isForUplinks(rule) || !ownsPolicy([table])) await change(run, table, '-D', rule)
    const { command, forwarding } = families[family]
    if (await hasGuard(run, family))
      left.push(
        `IPv${family} forwarding stays on until the next boot, with a table that confines it to containers; if ` +
          `nothing else needs forwarding, run: sysctl -w ${forwarding}=0 && nft delete table ${guardTable(family)}`,
      )
    if (!ownsPolicy(tables)) continue
    left.push(
      `IPv${family} forwarding stays on until the next boot, with the FORWARD policy DROP and its exceptions ` +
        `for Docker's bridges; if nothing else needs forwarding, run: sysctl -w ${forwarding}=0 && ` +
        `${command} -P FORWARD ACCEPT`,
    )
  }
  return left
}

function isForUplinks(rule: string): boolean {
  return rule.includes(` ${anyUplink} `)
}

function managedRules({ lines }: FilterTable, chain: Chain): readonly string[] {
  const start = chain === 'INPUT' ? /^-A INPUT -i mt-wg / : /^-A (DOCKER-USER|FORWARD) -[io] \S+ /
  return lines.filter(
    (line) => start.test(line) && line.endsWith(` ${comment.join(' ')} -j ACCEPT`),
  )
}

/**
 * Returns the bridges in the map that Docker 29 creates with `firewall-backend: nftables`. Docker's default names
 * are included in advance, so that a new network does not wait for the next check.
 */
export async function bridgesInNftables(
  run: Run,
  family: Family,
  hasLookalikes: boolean,
): Promise<readonly string[]> {
  const table = [families[family].nft, 'docker-bridges', 'filter-forward-in-jumps']
  const { code, stdout } = await runToResult(run, 'nft', ['list', 'map', ...table])
  if (code !== 0) return []
  const listed = [...stdout.matchAll(/"([^"]+)" : jump/g)].flatMap(([, name]) => name ?? []).sort()
  const defaults = ['docker0', 'docker_gwbridge']
  // The pattern would make the host a router for the network of such an interface.
  if (hasLookalikes) return [...defaults, ...listed]
  const custom = listed.filter((name) => !name.startsWith(dockerBridgePrefix))
  return [...defaults, `${dockerBridgePrefix}+`, ...custom]
}

/** Appends a rule, inserts it at a position in its chain, or deletes it. @throws GatewayError */
async function change(
  run: Run,
  { command }: FilterTable,
  verb: '-A' | '-I' | '-D',
  rule: string,
  position?: number,
): Promise<void> {
  const { chain, words } = tokenize(rule)
  const args = [verb, chain, ...(position === undefined ? [] : [String(position)]), ...words]
  const { code, stderr } = await run(command, ['-w', '5', ...args])
  if (code === 0) return
  const reason = stderr.trim().slice(0, 200)
  throw new GatewayError(
    'COMMAND_FAILED',
    `${command} ${args.join(' ')} failed: ${reason}; egress and published ports may not work`,
  )
}
