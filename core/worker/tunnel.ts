/** The tunnel interfaces of this host. There is one for each encapsulation and UDP port that its zones use. */
import { type Link, LinkError } from '../../datapath/link.ts'
import type { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { pathMtu6 } from '../../datapath/linux/path-mtu.ts'
import { listLinks, openLinks } from '../../datapath/linux/rtnetlink.ts'
import { ensureTunnelDevice } from '../../datapath/linux/tunnel-device.ts'
import type { TunnelDevices } from '../../forwarder/tunnels.ts'
import { tunnelKindOf } from '../../names/interface-name.ts'

/** Returns true if both the name and the type identify a tunnel interface of the agent. */
function isManaged({ name, kind }: Link): boolean {
  const tunnel = tunnelKindOf(name)
  return tunnel !== undefined && kind?.startsWith(tunnel) === true
}

/** Returns the operations on kernel tunnel interfaces, which use a socket of the calling thread. */
export function tunnelDevices(links: NetlinkSocket): TunnelDevices {
  return {
    ensure: (name, need) => ensureTunnelDevice(links, { name, ...need }),
    remove: removeTunnel,
    list: () =>
      listLinks(links)
        .filter(isManaged)
        .map(({ name }) => name),
    pathMtu: (address) => (typeof address === 'bigint' ? pathMtu6(links, address) : 0),
  }
}

/** Removes the tunnel interfaces of previous agents. */
export function removeTunnels(): void {
  const links = openLinks()
  try {
    for (const link of links.list()) if (isManaged(link)) removeTunnel(link.name)
  } finally {
    links.close()
  }
}

function removeTunnel(name: string): void {
  const links = openLinks()
  try {
    links.remove(name)
  } catch (error) {
    if (!(error instanceof LinkError) || error.code !== 'ENODEV') throw error
  } finally {
    links.close()
  }
}
