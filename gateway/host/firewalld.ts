/**
 * Integration with firewalld, which drops traffic that is forwarded between zones or to interfaces without an
 * explicit zone. Uplinks are added to the zone of Docker's bridges, so that an administrator's policies apply
 * to both. firewalld allows traffic to published ports, and MidoNet's table blocks the rest.
 */

import { uplinkWildcards } from '../../names/interface-name.ts'
import type { Problem } from '../../problems/index.ts'
import { GatewayError } from '../error.ts'
import type { DesiredTunnel } from './desired.ts'
import { type CommandResult, type Run, runToResult } from './exec.ts'

/** The pattern for the host ends of all uplinks, in firewall-cmd syntax and as it appears in nftables. */
const uplinks = { named: uplinkWildcards.iptables, matched: uplinkWildcards.nft } as const

/** The exit statuses with which firewall-cmd says that an interface has no zone, and that firewalld is stopped. */
const withoutZone = [2, 252] as const
/** The exit status for a zone that does not exist. */
const invalidZone = 112

/** The result of opening firewalld for uplinks. */
export interface OpenResult {
  readonly changed: boolean
  /** Set if the operator has to run firewall-cmd on the host. */
  readonly problem?: Problem
}

/** Adds uplinks to a zone unless they are already in one. Does nothing without firewalld. @throws GatewayError */
export async function openFirewalld(run: Run): Promise<OpenResult> {
  const rules = await listRules(run)
  if (rules === undefined || rules.includes(uplinks.matched)) return { changed: false }
  // The first container waits for each call, which takes seconds on a busy host, so the zones are not listed first.
  const add = `--add-interface=${uplinks.named}`
  const { code } = await firewallCmd(run, ['--zone=docker', add], [invalidZone])
  // The managed plugin cannot run the host's commands.
  if (code === undefined)
    return {
      changed: false,
      problem: { code: 'firewalld-blocks-egress', interfaces: uplinks.named },
    }
  if (code === invalidZone) await firewallCmd(run, ['--zone=trusted', add])
  return { changed: true }
}

/** Removes uplinks from their zone, unless an administrator has added them permanently. @throws GatewayError */
export async function closeFirewalld(run: Run): Promise<void> {
  if (!(await listRules(run))?.includes(uplinks.matched)) return
  const query = `--get-zone-of-interface=${uplinks.named}`
  if ((await firewallCmd(run, ['--permanent', query], withoutZone)).code === 0) return
  const zone = await firewallCmd(run, [query], withoutZone)
  if (zone.code !== 0) return
  await firewallCmd(run, [`--zone=${zone.stdout.trim()}`, `--remove-interface=${uplinks.named}`])
}

/** The priority identifies MidoNet's rich rule, and puts it after those of the administrator. */
const ownRule = 'rule priority="27382" family="ipv4"'

/**
 * Makes the default zone accept the tunnel inside WireGuard, or removes that rule. A trusted interface would open all
 * ports to the other hosts. Returns whether the rule was missing. @throws GatewayError
 */
export async function admitInFirewalld(
  run: Run,
  inner: DesiredTunnel | undefined,
): Promise<boolean> {
  const rules = await listRules(run)
  const { innerSubnet, udpPort } = inner ?? {}
  if (rules === undefined || rules.includes(`saddr ${innerSubnet} udp dport ${udpPort} `))
    return false
  // The managed plugin cannot run the host's commands. The probes of the tunnel then fail, and name the rule.
  const listed = await firewallCmd(run, ['--list-rich-rules'], withoutZone)
  if (listed.code !== 0) return false
  for (const rule of listed.stdout.split('\n'))
    if (rule.startsWith(ownRule)) await firewallCmd(run, [`--remove-rich-rule=${rule}`])
  if (udpPort === undefined) return false
  const match = `source address="${innerSubnet}" port port="${udpPort}" protocol="udp"`
  await firewallCmd(run, [`--add-rich-rule=${ownRule} ${match} accept`])
  return true
}

async function listRules(run: Run): Promise<string | undefined> {
  const table = await runToResult(run, 'nft', ['-t', 'list', 'table', 'inet', 'firewalld'])
  return table.code === 0 ? table.stdout : undefined
}

/** Throws unless the command succeeds, does not exist, or exits with one of the `answers`. */
async function firewallCmd(
  run: Run,
  args: readonly string[],
  answers: readonly number[] = [],
): Promise<CommandResult> {
  const result = await run('firewall-cmd', args)
  const { code, stderr } = result
  if (code === undefined || code === 0 || answers.includes(code)) return result
  throw new GatewayError(
    'COMMAND_FAILED',
    `firewall-cmd ${args.join(' ')} failed: ${stderr.trim().slice(0, 200)}; check that firewalld works`,
  )
}
