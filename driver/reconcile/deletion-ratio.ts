/** How much of what there is one look would remove, for `HeldRemovals`. */
import type { Removal } from '../../topology/deletion-guard.ts'
import { isAttached, isJudgedHere } from './diff.ts'
import type { Finding, Picture } from './finding.ts'

/** Of what Docker lacks: networks, containers that are attached, and pools with addresses given out. */
export function shareOfDocker(picture: Picture, findings: readonly Finding[]): Removal {
  const { store, host, links } = picture
  const attached = new Set(links.filter(isAttached).map(({ name }) => name))
  const counts = {
    networks: store.list('network').filter((network) => isJudgedHere(picture, network)).length,
    endpoints: store
      .list('endpoint')
      .filter((one) => one.host === host && one.cni === undefined)
      .filter((one) => attached.has(one.interface ?? '')).length,
    pools: new Set(store.list('address').flatMap((one) => (one.gateway ? [] : one.pool))).size,
  }
  const goneOf = (kind: Finding['kind']) => {
    const isCounted = (one: Finding) => one.inUse === true || one.kind === 'network'
    return findings.filter((one) => one.kind === kind && isCounted(one)).length
  }
  const gone = {
    networks: goneOf('network'),
    endpoints: goneOf('endpoint'),
    pools: goneOf('pool'),
  }
  const words = Object.entries(gone).flatMap(([name, count]) =>
    count === 0 ? [] : `${count} of ${counts[name as keyof typeof counts]} ${name}`,
  )
  const what = `Docker has ${words.join(' and ')} no more; check \`docker network ls\``
  return { gone: sum(gone), all: sum(counts), what }
}

/** Of links that containers have and the store lacks. */
export function shareOfLinks({ links }: Picture, findings: readonly Finding[]): Removal {
  const gone = findings.filter(({ kind, inUse }) => kind === 'link' && inUse === true).length
  const ours = links.filter((link) => /^mn[0-9a-f]{11}$/.test(link.name) && isAttached(link))
  const what = `the store lacks ${gone} of ${ours.length} containers that have a link of ours`
  return { gone, all: ours.length, what: `${what}; check MIDONET_STORE` }
}

function sum(counts: Readonly<Record<string, number>>): number {
  return Object.values(counts).reduce((total, count) => total + count, 0)
}
