/**
 * Detection of CNI attachments whose link is missing from the host. Deleting a network namespace deletes both
 * ends of the veth pair, which proves that the container no longer exists. A link that was moved to another
 * namespace still has its container end and may come back.
 */
import { LinkError, type OpenContainer } from '../../datapath/link.ts'
import type { Endpoint } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { contains } from '../../values/lookup.ts'
import type { Finding, HasEnd, Snapshot, Symptom } from './finding.ts'

/** Returns the findings for CNI attachments and networks. They do not depend on Docker. */
export function findAttachments(snapshot: Snapshot): readonly Finding[] {
  const own = referrers(snapshot.store, 'endpoint', 'host', snapshot.host)
  const lost = withoutLink(snapshot)
    .filter((endpoint) => !isMoved(snapshot, endpoint))
    .map((endpoint): Finding => {
      const what = `${describe(endpoint)}: its network namespace no longer exists`
      return { kind: 'endpoint', id: endpoint.id, what }
    })
  const used = new Set(own.map(({ network }) => network))
  const unused = snapshot.store
    .list('network')
    .filter(({ id, host, cni }) => cni !== undefined && host === snapshot.host && !used.has(id))
    .map(({ id, cni }): Finding => {
      return { kind: 'network', id, what: `CNI network ${cni?.name}: nothing is attached to it` }
    })
  return [...lost, ...unused]
}

/** Returns a problem for each attachment whose container is still there, but whose link is moved or down. */
export function findAttachmentProblems(snapshot: Snapshot): readonly Symptom[] {
  const down = new Set(snapshot.links.flatMap(({ name, up }) => (up ? [] : name)))
  const moved = withoutLink(snapshot)
    .filter((endpoint) => isMoved(snapshot, endpoint))
    .map((endpoint): Symptom => {
      const { id, interface: link = '' } = endpoint
      return {
        id,
        problem: { code: 'attachment-link-moved', attachment: describe(endpoint), link },
      }
    })
  const local = referrers(snapshot.store, 'endpoint', 'host', snapshot.host)
  const disabled = local.flatMap((endpoint): Symptom[] => {
    const { id, cni, interface: link = '' } = endpoint
    if (cni === undefined || !down.has(link)) return []
    const network = snapshot.store.get('network', endpoint.network)?.cni?.name ?? endpoint.network
    return [
      { id, problem: { code: 'container-link-down', container: cni.container, network, link } },
    ]
  })
  return [...moved, ...disabled]
}

function withoutLink({ store, host, links }: Snapshot): readonly Endpoint[] {
  const names = new Set(links.map((link) => link.name))
  return referrers(store, 'endpoint', 'host', host).filter(
    (endpoint) => endpoint.cni !== undefined && !contains(names, endpoint.interface),
  )
}

function isMoved({ hasEnd }: Snapshot, endpoint: Endpoint): boolean {
  return endpoint.interface !== undefined && hasEnd?.(endpoint) === true
}

function describe({ cni, address, address6, mac }: Endpoint): string {
  return `attachment ${cni?.container.slice(0, 12)}/${cni?.interface} (${address ?? address6 ?? mac})`
}

/** Returns a function that checks for the container's end of a veth pair in its namespace. */
export function endFinder(open: OpenContainer): HasEnd {
  return ({ cni, mac }) => {
    if (cni === undefined) return false
    try {
      const container = open({ path: cni.netns })
      try {
        // Another container may have reused the namespace name.
        return container.find(cni.interface)?.mac === mac
      } finally {
        container.close()
      }
    } catch (error) {
      // Only these two errors prove that the namespace does not exist.
      return !(error instanceof LinkError && ['ENOENT', 'EINVAL'].includes(error.code))
    }
  }
}
