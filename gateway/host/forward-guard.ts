/**
 * The substitute for the FORWARD policy DROP on a host whose iptables is missing or cannot change its table. Without
 * one, the forwarding that MidoNet turns on would make the host a router for its LAN.
 *
 * Like that policy, it must last for as long as forwarding does. So it has a table of its own, which outlives the
 * uplinks and the agent, and whose existence records that MidoNet has turned forwarding on.
 */
import { uplinkWildcards } from '../../names/interface-name.ts'
import { GatewayError } from '../error.ts'
import { type Run, runToResult } from './exec.ts'
import { families } from './iptables-listing.ts'
import { newBridges, setOf } from './nft-match.ts'
import type { HostEnvironment } from './nftables.ts'

type Family = keyof typeof families

/** The bridges of Podman and libvirt, which need forwarding too and find it turned on. */
const otherBridges = ['podman*', 'cni-podman*', 'virbr*']

/** Returns the family and the name of the table. */
export function guardTable(family: Family): string {
  return `${families[family].nft} midonet-forward`
}

/** Returns whether the table exists. @throws GatewayError */
export async function hasGuard(run: Run, family: Family): Promise<boolean> {
  const table = guardTable(family).split(' ')
  return (await runToResult(run, 'nft', ['list', 'table', ...table])).code === 0
}

/** Returns the script that replaces the table. */
export function guardScript(family: Family, { closed, lookalikes = [] }: HostEnvironment): string {
  const table = guardTable(family)
  const bridges = setOf([...new Set(['docker0', 'docker_gwbridge', ...closed])])
  const accepted = [
    'ct state established,related',
    'ct status dnat',
    ...(['iifname', 'oifname'] as const).flatMap((side) => [
      `${side} ${uplinkWildcards.nft}`,
      `${side} ${bridges}`,
      newBridges(side, lookalikes),
    ]),
    ...otherBridges.map((name) => `iifname "${name}"`),
  ]
  return [
    `add table ${table}`,
    `delete table ${table}`,
    `add table ${table}`,
    `add chain ${table} forward { type filter hook forward priority filter; policy drop; }`,
    ...accepted.map((match) => `add rule ${table} forward ${match} accept`),
    '',
  ].join('\n')
}

/** Runs a script of `guardScript`. @throws GatewayError */
export async function writeGuard(run: Run, script: string): Promise<void> {
  const { code, stderr } = await run('nft', ['-f', '-'], script)
  if (code === 0) return
  const reason = code === undefined ? 'the command nft was not found' : stderr.trim().slice(0, 200)
  throw new GatewayError(
    code === undefined ? 'COMMAND_MISSING' : 'COMMAND_FAILED',
    `neither iptables nor nft can keep this host from routing for its LAN: ${reason}; ` +
      'install nftables (on Debian: apt-get install nftables)',
  )
}
