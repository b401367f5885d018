/**
 * Detection of third-party forwarding rules, which the experimental fast path would bypass. A rule counts
 * unless it is known not to affect container traffic. Rules that cannot be read count too.
 */
import { cidrsOverlap, lengthOf } from '../../topology/cidr.ts'
import type { Run, Settings } from '../host/exec.ts'
import type { HostEnvironment } from '../host/nftables.ts'

const hooks = /^type \S+ hook (prerouting|forward|postrouting|ingress|egress)\b/
const knownTables: readonly string[] = ['inet midonet', 'ip docker-bridges']
const iptablesChain = /^ip (raw|mangle|nat|filter|security) (PREROUTING|FORWARD|POSTROUTING)$/

/** Access to the host's commands and kernel settings, and the list of Docker's networks. */
export interface Host {
  readonly run: Run
  readonly settings: Settings
  readonly environment: HostEnvironment
}

/** Returns a description of the first third-party rule, or undefined if there is none. */
export async function findForeignRule(host: Host): Promise<string | undefined> {
  const { code, stdout } = await host.run('nft', ['-s', '-t', 'list', 'ruleset'])
  if (code !== 0) return 'nft cannot list the rules of this host'
  const chains = activeChains(stdout)
  const native = chains.find((name) => !iptablesChain.test(name))
  if (native !== undefined) return `nftables has rules in ${native}`
  const tables = new Set(chains.map((name) => name.split(' ')[1] ?? ''))
  if (tables.size > 0 && !(await host.run('iptables', ['-V'])).stdout.includes('nf_tables'))
    return `iptables cannot list the rules in ${chains[0]} of nftables`
  const legacy = host.settings.tables('ip_tables_names').filter((name) => name !== '')
  for (const [command, names] of [
    ['iptables', [...tables]],
    ['iptables-legacy', legacy],
  ] as const)
    for (const table of names) {
      const listed = await host.run(command, ['-w', '5', '-t', table, '-S'])
      if (listed.code !== 0) return `${command} cannot list its table ${table}`
      const rule = listed.stdout
        .split('\n')
        .find((line) => affectsUplinks(line, table, host.environment))
      if (rule !== undefined) return `${command} has the rule -t ${table} ${rule.slice(0, 200)}`
    }
  return undefined
}

/** Returns the non-trivial third-party base chains that forwarded IPv4 traverses, as `FAMILY TABLE CHAIN`. */
function activeChains(ruleset: string): readonly string[] {
  return ruleset.split(/^table /m).flatMap((text) => {
    const table = /^\S+ \S+/.exec(text)?.[0] ?? ''
    if (!/^(ip|inet|netdev) /.test(table) || knownTables.includes(table)) return []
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

/** Returns whether a line of `iptables -S` may affect packets between an uplink and external networks. */
function affectsUplinks(line: string, table: string, environment: HostEnvironment): boolean {
  const policy = /^-P (PREROUTING|FORWARD|POSTROUTING) DROP$/.test(line)
  // MidoNet's rules exempt uplinks from the policy of the filter table.
  if (policy) return table !== 'filter'
  if (line.startsWith('-A DOCKER-USER ')) return line !== '-A DOCKER-USER -j RETURN'
  if (!/^-A (PREROUTING|FORWARD|POSTROUTING) /.test(line)) return false
  if (/--comment (midonet -j ACCEPT|"midonet [a-z ]+")$/.test(line)) return false
  const rule = line.replaceAll(/"(?:[^"\\]|\\.)*"/g, '""')
  if (/ -j DOCKER(-[A-Z0-9-]+)?$| --match-set docker-/.test(rule)) return false
  const { closed, closedSubnets = [] } = environment
  const isExempt = (subnet: string) =>
    [...closedSubnets, '127.0.0.0/8'].some(
      (one) => cidrsOverlap(one, subnet) && lengthOf(one) <= lengthOf(subnet),
    )
  // A rule that matches only Docker's bridge networks does not count.
  return ![...rule.matchAll(/(?<!!) -([iosd]) (\S+)/g)].some(([, option, value = '']) =>
    option === 'i' || option === 'o'
      ? closed.includes(value)
      : /\/\d+$/.test(value) && isExempt(value),
  )
}
