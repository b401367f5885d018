/** The detection of ingress entries that name a published port. A list sees the container's port, after DNAT. */

import type { Endpoint } from '../../../topology/model.ts'
import { findUncovered } from '../../../topology/policy/cover.ts'
import { formatEntry, type PolicyEntry } from '../../../topology/policy/entry.ts'
import { policyInForce } from '../../../topology/policy/in-force.ts'
import { siblingsOf } from '../../../topology/referrers.ts'
import type { Reader } from '../../../topology/store/store.ts'

/** Returns the cause and the remedy, if all ports of an entry are host ports whose traffic the list denies. */
export function findPublishedPort(
  reader: Reader,
  endpoint: Endpoint,
  entry: PolicyEntry,
  exposed: readonly string[] = [],
): string | undefined {
  const { protocol, ports } = entry
  if (ports === undefined) return undefined
  const isListed = (port: number) => ports.first <= port && port <= ports.last
  const mappings = [endpoint, ...siblingsOf(reader, endpoint)]
    .flatMap(({ publications }) => publications)
    .filter((mapping) => mapping.protocol === protocol)
  const meant = mappings.filter(({ hostPort }) => isListed(hostPort))
  if (new Set(meant.map(({ hostPort }) => hostPort)).size <= ports.last - ports.first)
    return undefined
  const isServed =
    mappings.some(({ port }) => isListed(port)) ||
    meant.some(({ hostPort }) => exposed.includes(`${hostPort}/${protocol}`))
  const instead = rangesOf(meant.map(({ port }) => port)).map((range) =>
    formatEntry({ ...entry, ports: range }),
  )
  const list = policyInForce(reader, endpoint)?.ingress ?? []
  if (isServed || findUncovered(instead, list, 'ingress') === undefined) return undefined
  return `it has the published port instead of the container's port; write ${instead.join(' ')}`
}

function rangesOf(ports: readonly number[]): readonly { first: number; last: number }[] {
  const ranges: { first: number; last: number }[] = []
  for (const port of ports.toSorted((a, b) => a - b)) {
    const previous = ranges.at(-1)
    if (previous !== undefined && port <= previous.last + 1) previous.last = port
    else ranges.push({ first: port, last: port })
  }
  return ranges
}
