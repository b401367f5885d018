/**
 * Removal of the tc filters of the fast path, which version 0.1.0 attached. A running agent leaves them in place,
 * because they translate the connections that were established before the upgrade.
 */
import { isOwn } from './interface-restore.ts'
import { NetlinkSocket } from './netlink.ts'
import { listLinks, routeProtocol } from './rtnetlink.ts'
import { findFilter, hasOtherFilters, removeClsact, removeFilter } from './tc.ts'

const filterName = 'midonet-fast'

/** Detaches the filters. The kernel then frees their programs and maps, which are not pinned. @throws NetlinkError */
export function removeFastPathFilters(): void {
  const socket = new NetlinkSocket(routeProtocol)
  try {
    for (const { index, name } of listLinks(socket)) {
      const directions = (['ingress', 'egress'] as const).filter(
        (direction) => findFilter(socket, index, direction)?.name === filterName,
      )
      if (directions.length === 0) continue
      for (const direction of directions) removeFilter(socket, index, direction)
      if (!isOwn(name) && !hasOtherFilters(socket, index, filterName)) removeClsact(socket, index)
    }
  } finally {
    socket.close()
  }
}
