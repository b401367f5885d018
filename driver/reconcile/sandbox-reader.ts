/** Access to the addresses and routes inside a container's network namespace. */

import type { Link } from '../../datapath/link.ts'
import { RouteLinks } from '../../datapath/linux/rtnetlink.ts'
import { addressOf } from '../../topology/cidr.ts'
import { hasCode } from '../../values/error.ts'
import type { Sandboxes } from '../sandboxes.ts'
import type { ReadSandbox } from './finding.ts'

/** Links that are listed once. A container has few, and nearly all of them have addresses. */
class SandboxLinks extends RouteLinks {
  #list: readonly Link[] | undefined

  override list(): readonly Link[] {
    this.#list ??= super.list()
    return this.#list
  }

  override at(index: number): Link | undefined {
    return this.list().find((link) => link.index === index)
  }
}

/** Returns a function that reads a namespace through `enter`. */
export function sandboxReader(enter: Sandboxes['enter']): ReadSandbox {
  return (path, withIpv6 = false) => {
    let links: SandboxLinks | undefined
    try {
      links = enter(path, () => new SandboxLinks())
      const all = [...links.addresses(), ...(withIpv6 ? links.addresses6() : [])]
      const routes = [...links.routes(), ...(withIpv6 ? links.routes6() : [])]
      return {
        interfaces: links.list().map(({ name, mac, up, carrier }) => ({
          mac,
          isUp: up && carrier !== false,
          addresses: all.flatMap((address) =>
            address.interface === name ? addressOf(address.cidr) : [],
          ),
        })),
        gatewayRoutes: routes.flatMap(({ dst, gateway }) =>
          gateway !== undefined || /\/[01]$/.test(dst) ? dst : [],
        ),
        // The kernel lists the route with the lowest metric first.
        defaultGateway: routes.find(({ dst }) => dst === '0.0.0.0/0')?.gateway,
      }
    } catch (error) {
      // Docker unmounts the namespace before it deletes the file.
      if (hasCode(error, 'ENOENT', 'EINVAL')) return 'gone'
      if (hasCode(error, 'EPERM', 'EACCES')) return 'inaccessible'
      throw error
    } finally {
      links?.close()
    }
  }
}
