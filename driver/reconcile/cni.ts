/**
 * Detection of CNI attachments whose link is missing from the host. Deleting a network namespace deletes both
 * ends of the veth pair, which proves that the container no longer exists. A link that was moved to another
 * namespace still has its container end and may come back.
 */
import { LinkError, type OpenContainer } from '../../datapath/link.ts'
import type { Finding, HasEnd, Snapshot } from './finding.ts'

/** Returns the findings for CNI attachments and networks. They do not depend on Docker. */
export function findAttachments(snapshot: Snapshot): readonly Finding[] {
  const links = new Set(snapshot.links.map((link) => link.name))
  const own = snapshot.store.list('endpoint').filter(({ host }) => host === snapshot.host)
  const lost = own.flatMap((endpoint): Finding[] => {
    const { id, cni, interface: link, address, address6, mac } = endpoint
    if (cni === undefined || (link !== undefined && links.has(link))) return []
    const name = `${cni.container.slice(0, 12)}/${cni.interface}`
    const attachment = `attachment ${name} (${address ?? address6 ?? mac})`
    if (link === undefined || snapshot.hasEnd?.(endpoint) !== true)
      return [
        { kind: 'endpoint', id, what: `${attachment}: its network namespace no longer exists` },
      ]
    const what = `${attachment}: link ${link} was moved out of the host's network namespace`
    return [{ kind: 'report', id, what: `${what}; move it back, or restart the container` }]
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
