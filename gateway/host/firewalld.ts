/**
 * Integration with firewalld, which drops traffic that is forwarded between zones or to interfaces without an
 * explicit zone. Uplinks are added to the zone of Docker's bridges, so that an administrator's policies apply
 * to both. firewalld allows traffic to published ports, and MidoNet's table blocks the rest.
 */

import { uplinkWildcards } from '../../text/interface-name.ts'
import type { Problem } from '../../text/problem/index.ts'
import { GatewayError } from '../error.ts'
import type { Run } from './exec.ts'

/** The pattern for the host ends of all uplinks, in firewall-cmd syntax and as it appears in nftables. */
const uplinks = { named: uplinkWildcards.iptables, matched: uplinkWildcards.nft } as const

/** The result of opening firewalld for uplinks. */
export interface OpenResult {
  readonly changed: boolean
  /** Set if the operator has to run firewall-cmd on the host. */
  readonly problem?: Problem
}

/** Adds uplinks to a zone unless they are already in one. Does nothing without firewalld. */
export async function openFirewalld(run: Run): Promise<OpenResult> {
  const { code, stdout } = await run('nft', ['-t', 'list', 'table', 'inet', 'firewalld'])
  if (code !== 0 || stdout.includes(uplinks.matched)) return { changed: false }
  const zones = await run('firewall-cmd', ['--get-zones'])
  // The managed plugin cannot run the host's commands.
  if (zones.code === undefined)
    return {
      changed: false,
      problem: { code: 'firewalld-blocks-egress', interfaces: uplinks.named },
    }
  const zone = zones.stdout.split(/\s+/).includes('docker') ? 'docker' : 'trusted'
  const added = await run('firewall-cmd', [`--zone=${zone}`, `--add-interface=${uplinks.named}`])
  if (added.code === 0) return { changed: true }
  const reason = added.stderr.trim().slice(0, 200)
  throw new GatewayError('COMMAND_FAILED', `cannot add uplinks to a firewalld zone: ${reason}`)
}

/** Removes uplinks from their zone, unless an administrator has added them permanently. */
export async function closeFirewalld(run: Run): Promise<void> {
  const { code, stdout } = await run('nft', ['-t', 'list', 'table', 'inet', 'firewalld'])
  if (code !== 0 || !stdout.includes(uplinks.matched)) return
  const query = `--get-zone-of-interface=${uplinks.named}`
  const permanent = await run('firewall-cmd', ['--permanent', query])
  const zone = await run('firewall-cmd', [query])
  if (permanent.code === 0 || zone.code !== 0) return
  const name = zone.stdout.trim()
  await run('firewall-cmd', [`--zone=${name}`, `--remove-interface=${uplinks.named}`])
}
