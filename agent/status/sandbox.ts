/** Access to the addresses and routes inside a container's network namespace. */
import { openLinks } from '../../datapath/linux/rtnetlink.ts'
import type { Sandboxes } from '../../driver/dns/server.ts'
import type { ReadSandbox } from '../../driver/reconcile/finding.ts'
import { addressOf } from '../../topology/cidr.ts'

/** Returns a function that reads a namespace through `enter`. */
export function sandboxReader(enter: Sandboxes['enter']): ReadSandbox {
  return (path) => {
    let links: ReturnType<typeof openLinks> | undefined
    try {
      links = enter(path, openLinks)
      const all = [...links.addresses(), ...links.addresses6()]
      const routes = [...links.routes(), ...links.routes6()]
      return {
        interfaces: links.list().map(({ name, mac, up, carrier }) => ({
          mac,
          isUp: up && carrier !== false,
          addresses: all.flatMap((one) => (one.interface === name ? addressOf(one.cidr) : [])),
        })),
        gatewayRoutes: routes.flatMap(({ dst, gateway }) =>
          gateway !== undefined || /\/[01]$/.test(dst) ? dst : [],
        ),
      }
    } catch {
      // The container has just stopped, or the agent may not enter namespaces.
      return undefined
    } finally {
      links?.close()
    }
  }
}
