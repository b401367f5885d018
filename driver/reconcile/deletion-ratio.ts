/** The share of all objects that one reconciliation pass would delete, as input to the deletion guard. */

import { isVethName } from '../../names/interface-name.ts'
import type { Deletion } from '../../topology/deletion-guard.ts'
import { referrers } from '../../topology/referrers.ts'
import { contains } from '../../values/lookup.ts'
import { isAttached, isReconciledHere } from './diff.ts'
import type { Finding, Snapshot } from './finding.ts'

/** Returns the share of networks, attached containers and used pools that are missing from Docker. */
export function shareOfDocker(snapshot: Snapshot, findings: readonly Finding[]): Deletion {
  const { store, host, links } = snapshot
  const attached = new Set(links.filter(isAttached).map(({ name }) => name))
  const counts = {
    networks: store.list('network').filter((network) => isReconciledHere(snapshot, network)).length,
    endpoints: referrers(store, 'endpoint', 'host', host)
      .filter((endpoint) => endpoint.cni === undefined)
      .filter((endpoint) => contains(attached, endpoint.interface)).length,
    pools: new Set(
      store.list('address').flatMap((address) => (address.gateway ? [] : address.pool)),
    ).size,
  }
  const goneOf = (kind: Finding['kind']) => {
    const isCounted = (finding: Finding) => finding.inUse === true || finding.kind === 'network'
    return findings.filter((finding) => finding.kind === kind && isCounted(finding)).length
  }
  const gone = {
    networks: goneOf('network'),
    endpoints: goneOf('endpoint'),
    pools: goneOf('pool'),
  }
  const missing = (['networks', 'endpoints', 'pools'] as const)
    .filter((type) => gone[type] > 0)
    .map((type) => ({ type, gone: gone[type], all: counts[type] }))
  const cause = { code: 'docker-objects-missing', counts: missing } as const
  return { gone: sum(gone), all: sum(counts), cause }
}

/** Returns the share of attached links that are missing from the store. */
export function shareOfLinks({ links }: Snapshot, findings: readonly Finding[]): Deletion {
  const gone = findings.filter(({ kind, inUse }) => kind === 'link' && inUse === true).length
  const attachedLinks = links.filter(
    (link) => isVethName(link.name, 'datapath') && isAttached(link),
  )
  return { gone, all: attachedLinks.length, cause: { code: 'store-endpoints-missing' } }
}

function sum(counts: Readonly<Record<string, number>>): number {
  return Object.values(counts).reduce((total, count) => total + count, 0)
}
