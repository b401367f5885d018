/**
 * The condition `dnsNames`, which stands for one rule with `dstGroup` and `serverName` for each name. An address has
 * few names, so its cost does not depend on the length of the list.
 */
import { type Check, readsServerName } from '../device/rule.ts'
import type { Simulation } from '../walk/simulation.ts'
import { matchesServerName } from './server-name.ts'

/** Returns the name of a check that allows an IP packet's destination. */
export function findDnsName(sim: Simulation, check: Check): string | undefined {
  for (const group of sim.context.resolvedGroups(sim) ?? []) {
    const name = check.nameOf?.(group)
    if (name !== undefined && (!readsServerName(check) || matchesServerName(sim, name))) return name
  }
  return undefined
}
