/**
 * Attachments of CNI whose link is not among the host's. With a network namespace the kernel removes
 * the container's end of a link, and ours with it: that proves that the container is gone. A link that
 * somebody has taken to another namespace still has that end, and may come back.
 */
import { LinkError, type OpenContainer } from '../../datapath/link.ts'
import type { Finding, HasEnd, Picture } from './finding.ts'

/** What CNI has left. Docker has no part in it. */
export function findAttachments(picture: Picture): readonly Finding[] {
  const links = new Set(picture.links.map((link) => link.name))
  const own = picture.store.list('endpoint').filter(({ host }) => host === picture.host)
  const lost = own.flatMap((endpoint): Finding[] => {
    const { id, cni, interface: link, address, address6, mac } = endpoint
    if (cni === undefined || (link !== undefined && links.has(link))) return []
    const name = `${cni.container.slice(0, 12)}/${cni.interface}`
    const who = `attachment ${name} (${address ?? address6 ?? mac})`
    if (link === undefined || picture.hasEnd?.(endpoint) !== true)
      return [{ kind: 'endpoint', id, what: `${who}: its network namespace is gone` }]
    const what = `${who}: link ${link} was taken out of the host's network namespace`
    return [{ kind: 'report', id, what: `${what}; put it back, or start the container again` }]
  })
  const used = new Set(own.map(({ network }) => network))
  const unused = picture.store
    .list('network')
    .filter(({ id, host, cni }) => cni !== undefined && host === picture.host && !used.has(id))
    .map(({ id, cni }): Finding => {
      return { kind: 'network', id, what: `network ${cni?.name} of CNI: nothing is attached to it` }
    })
  return [...lost, ...unused]
}

/** Looks into the container's namespace. */
export function endFinder(open: OpenContainer): HasEnd {
  return ({ cni, mac }) => {
    if (cni === undefined) return false
    try {
      const container = open({ path: cni.netns })
      try {
        // The name of a namespace may be another container's by now.
        return container.find(cni.interface)?.mac === mac
      } finally {
        container.close()
      }
    } catch (error) {
      // Only these two say that there is no such namespace.
      return !(error instanceof LinkError && ['ENOENT', 'EINVAL'].includes(error.code))
    }
  }
}
