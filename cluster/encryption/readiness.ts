/** The checks of a host before it starts to encrypt. They change nothing. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import type { Settings } from '../../core/settings.ts'
import type { Links } from '../../datapath/link.ts'
import { hasWireGuard, wireGuardPort } from '../../datapath/linux/wireguard.ts'
import { wireGuardInterface } from '../../names/interface-name.ts'
import { cidrsOverlap, lengthOf, subnetOf } from '../../topology/cidr.ts'
import type { Reader } from '../../topology/store/store.ts'
import { hasCode } from '../../values/error.ts'
import { refuse } from '../error.ts'
import { defaultInnerSubnet } from './record.ts'

/** The host that is checked. */
export interface CheckedHost {
  readonly settings: Pick<Settings, 'encrypt' | 'encryptSubnet'>
  readonly links: Pick<Links, 'find' | 'routes'>
}

/** A host's answer to the question whether it can encrypt. */
export interface Readiness {
  /** Each reason why it cannot, with a remedy. */
  readonly obstacles: string[]
  /** The inner subnet that it would use. */
  readonly subnet: string
}

/** Returns a route that overlaps the inner subnet. Very short prefixes are default routes of VPNs. */
export function findOverlappingRoute(
  links: Pick<Links, 'routes'>,
  subnet: string,
): string | undefined {
  return links
    .routes()
    .filter(({ dst, interface: name }) => name !== wireGuardInterface && lengthOf(dst) >= 8)
    .find(({ dst }) => cidrsOverlap(dst, subnet))?.dst
}

/** Checks the UDP port and the inner subnet. `cluster` is the store of a cluster that exists. @throws ApiError */
export async function checkWireGuard(host: CheckedHost, cluster?: Reader): Promise<void> {
  const { obstacles } = await findTaken(host, cluster)
  if (obstacles.length > 0) refuse(`this host cannot encrypt: ${obstacles.join('. Also, ')}`)
}

/** Returns whether a member can go through `migrate` to `on`. */
export async function readinessOf(
  host: CheckedHost,
  cluster: Reader | undefined,
  isSupported = hasWireGuard(),
): Promise<Readiness> {
  const { encrypt = 'on' } = host.settings
  const { obstacles, subnet } = await findTaken(host, cluster)
  if (!isSupported)
    obstacles.unshift('its kernel has no WireGuard; install a kernel with the module wireguard')
  if (encrypt !== 'on')
    obstacles.unshift(`it has the setting encrypt=${encrypt}; remove it, and restart the agent`)
  return { obstacles, subnet }
}

async function findTaken(
  { settings, links }: CheckedHost,
  cluster: Reader | undefined,
): Promise<Readiness> {
  const [key] = cluster?.list('hostKey') ?? []
  const shared = key && subnetOf(key.address)
  const subnet = settings.encryptSubnet ?? shared ?? defaultInnerSubnet
  const obstacles: string[] = []
  if (shared !== undefined && shared !== subnet)
    obstacles.push(
      `the cluster uses the inner subnet ${shared}, not ${subnet}; unset MIDONET_ENCRYPT_SUBNET, and restart the agent`,
    )
  const route = findOverlappingRoute(links, subnet)
  if (route !== undefined)
    obstacles.push(
      `the inner subnet ${subnet} of WireGuard overlaps the route to ${route}; remove that route` +
        (shared ? '' : ', or set MIDONET_ENCRYPT_SUBNET to a free subnet and restart the agent'),
    )
  if (links.find(wireGuardInterface) === undefined && (await isPortTaken()))
    obstacles.push(
      `WireGuard needs UDP port ${wireGuardPort}; stop the program that uses it, ` +
        `which ss -lunp 'sport = ${wireGuardPort}' shows`,
    )
  return { obstacles, subnet }
}

/** WireGuard binds the port on all addresses of both families. */
async function isPortTaken(): Promise<boolean> {
  for (const type of ['udp4', 'udp6'] as const) {
    const socket = createSocket(type)
    try {
      await once(socket.bind(wireGuardPort), 'listening')
    } catch (error) {
      if (hasCode(error, 'EADDRINUSE')) return true
      if (type === 'udp4' || !hasCode(error, 'EAFNOSUPPORT', 'EADDRNOTAVAIL')) throw error
    } finally {
      await once(socket.close(), 'close')
    }
  }
  return false
}
