/**
 * Detection of third-party firewall rules, which a trace cannot evaluate. A rule
 * counts unless it is known not to affect container traffic. Rules that cannot be read count too.
 */

import { cidrsOverlap, lengthOf } from '../../topology/cidr.ts'
import { contains } from '../../values/lookup.ts'
import { GatewayError } from '../error.ts'
import type { KernelSettings, Run } from './exec.ts'
import type { Family } from './iptables.ts'
import { families, listTable, tokenize } from './iptables-listing.ts'
import type { HostEnvironment } from './nftables.ts'

/** The netfilter hooks of a connection that the host forwards, and of one that starts or ends on the host. */
const hooksOf = {
  forwarded: ['prerouting', 'forward', 'postrouting', 'ingress', 'egress'],
  local: ['prerouting', 'input', 'output', 'postrouting', 'ingress', 'egress'],
} as const
const knownTable = /^(inet midonet|ip6? docker-bridges)$/
const iptablesChain =
  /^ip6? (raw|mangle|nat|filter|security) (PREROUTING|INPUT|FORWARD|OUTPUT|POSTROUTING)$/

/** A kind of traffic through the host's network stack. */
export interface HostTraffic {
  readonly family: Family
  readonly kind: keyof typeof hooksOf
}

/** Access to the host's commands and kernel settings, and the list of Docker's networks. */
export interface ForeignRuleDependencies {
  readonly run: Run
  readonly settings: KernelSettings
  readonly environment: HostEnvironment
}

/** Returns a description of the first third-party rule, or undefined if there is none. */
export async function findForeignRule(
  host: ForeignRuleDependencies,
  traffic: HostTraffic = { family: 4, kind: 'forwarded' },
): Promise<string | undefined> {
  const { command: iptables, legacy: legacyTables } = families[traffic.family]
  const { code, stdout } = await host.run('nft', ['-s', '-t', 'list', 'ruleset'])
  if (code !== 0) return 'nft cannot list the rules of this host'
  const chains = activeChains(stdout, traffic)
  const native = chains.find((name) => !iptablesChain.test(name))
  if (native !== undefined) return `nftables has rules in ${native}`
  const tables = new Set(chains.map((name) => name.split(' ')[1] ?? ''))
  if (tables.size > 0 && !(await host.run(iptables, ['-V'])).stdout.includes('nf_tables'))
    return `${iptables} cannot list the rules in ${chains[0]} of nftables`
  const legacy = host.settings.tables(legacyTables).filter((name) => name !== '')
  for (const [command, names] of [
    [iptables, [...tables]],
    [`${iptables}-legacy`, legacy],
  ] as const)
    for (const table of names) {
      const lines = await listTable(host.run, command, table).catch((error) => {
        if (error instanceof GatewayError) return undefined
        throw error
      })
      if (lines === undefined) return `${command} cannot list its table ${table}`
      const rule = lines.find((line) => affectsUplinks(line, table, host.environment, traffic))
      if (rule !== undefined) return `${command} has the rule -t ${table} ${rule.slice(0, 200)}`
    }
  return undefined
}

/** Returns the non-trivial third-party base chains that the traffic traverses, as `FAMILY TABLE CHAIN`. */
function activeChains(ruleset: string, { family, kind }: HostTraffic): readonly string[] {
  const hooks = new RegExp(`^type \\S+ hook (${hooksOf[kind].join('|')})\\b`)
  const nftFamilies: readonly string[] = [families[family].nft, 'inet', 'netdev']
  return ruleset.split(/^table /m).flatMap((text) => {
    const table = /^\S+ \S+/.exec(text)?.[0] ?? ''
    if (!contains(nftFamilies, table.split(' ')[0]) || knownTable.test(table)) return []
    return [...text.matchAll(/^\tchain (\S+) \{.*\n((?:\t\t.*\n)*)/gm)].flatMap(
      ([, name, body]) => {
        const lines = (body ?? '').split('\n').map((line) => line.trim())
        const hook = lines.find((line) => hooks.test(line))
        if (hook === undefined) return []
        const hasRules = lines.some((line) => line !== hook && !/^(comment ".*")?$/.test(line))
        return hasRules || !hook.includes('policy accept') ? [`${table} ${name}`] : []
      },
    )
  })
}

/** Returns whether a line of `iptables -S` may affect packets of an uplink. */
function affectsUplinks(
  line: string,
  table: string,
  environment: HostEnvironment,
  { kind }: HostTraffic,
): boolean {
  const { verb, chain, words, matches, target } = tokenize(line)
  // A new chain has no further words, and neither has a rule that only counts packets.
  if (words.length === 0) return false
  if (chain === 'DOCKER-USER') return kind === 'forwarded' && line !== '-A DOCKER-USER -j RETURN'
  if (!hooksOf[kind].some((hook) => hook.toUpperCase() === chain)) return false
  // MidoNet's rules exempt uplinks from the policy of the filter table's FORWARD chain.
  if (verb === '-P') return line.endsWith(' DROP') && !(table === 'filter' && chain === 'FORWARD')
  if (/--comment (midonet -j ACCEPT|"midonet [a-z ]+")$/.test(line)) return false
  if (target?.kind === 'jump' && /^DOCKER(-[A-Z0-9-]+)?$/.test(target.name)) return false
  if (matches.some(({ option, value }) => option === '--match-set' && value.startsWith('docker-')))
    return false
  const { closed, closedSubnets = [] } = environment
  const isExempt = (subnet: string) =>
    [...closedSubnets, '127.0.0.0/8'].some(
      (closed) => cidrsOverlap(closed, subnet) && lengthOf(closed) <= lengthOf(subnet),
    )
  // A rule that matches only Docker's bridge networks does not count.
  return !matches.some(({ option, value, isNegated }) => {
    if (isNegated) return false
    if (option === '-i' || option === '-o') return closed.includes(value)
    return (option === '-s' || option === '-d') && /\/\d+$/.test(value) && isExempt(value)
  })
}
