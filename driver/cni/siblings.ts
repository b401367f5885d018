/**
 * The attachments of one container to several networks. A runtime sends all of the container's ports with each of them.
 * The attachment with the default route publishes them, because the replies leave through it. Later attachments get
 * default routes with higher metrics, so the oldest remaining one takes over.
 */

import type { Endpoint, PortMapping } from '../../topology/model.ts'
import { siblingsOf } from '../../topology/referrers.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import type { DriverContext } from '../context.ts'
import { collides, publish } from '../model/endpoint/endpoint.ts'
import { linkNames } from '../model/endpoint/link-names.ts'
import { inheritPorts } from '../model/ports/port-handover.ts'

/** Above the metrics of netavark's bridges and of IPv6's default. */
const firstMetric = 2_000

type Links = DriverContext['links']

/** Returns the metric of an attachment's reserve routes. The kernel numbers its links in ascending order. */
export function metricOf(links: Links, { id, interface: link }: Endpoint): number {
  return firstMetric + (links.find(link ?? linkNames(id).host)?.index ?? 0)
}

function attachmentsBeside(reader: Reader, endpoint: Endpoint): readonly Endpoint[] {
  return siblingsOf(reader, endpoint).filter(
    ({ cni }) => cni !== undefined && cni.container === endpoint.cni?.container,
  )
}

function isRouted(reader: Reader, { network }: Endpoint): boolean {
  return reader.get('network', network)?.internal === false
}

/** Returns the container's other attachments that have egress. */
export function routedSiblings(reader: Reader, endpoint: Endpoint): readonly Endpoint[] {
  return attachmentsBeside(reader, endpoint).filter((sibling) => isRouted(reader, sibling))
}

/** Returns the requests that no other attachment serves. An internal network gives its ports to a routed one. */
export async function claimPorts<Request extends PortMapping>(
  { store }: DriverContext,
  endpoint: Endpoint,
  wanted: readonly Request[],
): Promise<readonly Request[]> {
  const holds = ({ publications }: Endpoint, request: Request) =>
    publications.some((publication) => collides(publication, request))
  const holders = attachmentsBeside(store, endpoint).filter((sibling) =>
    wanted.some((request) => holds(sibling, request)),
  )
  const yielding = holders.filter((holder) => isRouted(store, endpoint) && !isRouted(store, holder))
  if (yielding.length > 0)
    await store.transact((draft) => {
      for (const { id } of yielding) publish(draft, id, [])
    })
  const keeping = holders.filter((holder) => !yielding.includes(holder))
  return wanted.filter((request) => !keeping.some((sibling) => holds(sibling, request)))
}

/** Moves the ports of an attachment to the one that will have the default route after its removal. */
export function handOverPorts(draft: Draft, links: Links, id: string): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined || endpoint.publications.length === 0) return
  const rank = (endpoint: Endpoint) =>
    isRouted(draft, endpoint) ? metricOf(links, endpoint) : 2 ** 32
  const [heir] = attachmentsBeside(draft, endpoint).toSorted((a, b) => rank(a) - rank(b))
  if (heir === undefined) return
  publish(draft, id, [])
  inheritPorts(draft, endpoint, heir)
}
