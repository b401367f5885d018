/** The checks of a host before it creates or joins a cluster. They change nothing. */
import { once } from 'node:events'
import { connect, createServer, isIP, type Server } from 'node:net'
import { interfacesOf } from '../core/host/host.ts'
import { isUnderlay, underlayAddress } from '../core/host/underlay.ts'
import { addressOf, canonicalAddress, isRoutableUnicast, isWithin } from '../topology/cidr.ts'
import { errorMessage } from '../values/error.ts'
import { fieldsOf } from '../values/fields.ts'
import { refuse } from './error.ts'
import type { ClusterDependencies } from './host.ts'
import type { Place } from './membership.ts'
import { ports } from './roster.ts'
import { externalStoreSetting } from './settings.ts'

const limits = {
  connectMs: 1_500,
  skewMs: 60_000,
  /** An earlier clock was never set, and would issue certificates that have expired when it is. */
  earliestMs: Date.parse('2025-01-01'),
} as const

/** The options that select a host's addresses. */
export interface PlaceOptions {
  readonly address?: string | undefined
  readonly advertise?: string | undefined
}

/** Rejects a host that uses an operator's own etcd. */
export function checkSettings({ settings }: ClusterDependencies): void {
  const name = externalStoreSetting(settings)
  if (name === undefined) return
  refuse(
    `this host has the setting ${name}, so it already uses another store; ` +
      'remove the setting and restart the agent first',
  )
}

/** Compares the clock with that of a cluster, or else checks that it is set. */
export function checkClock(otherMs?: number): void {
  const nowMs = Date.now()
  const remedy = 'set the time, for example with timedatectl set-ntp true'
  if (nowMs < limits.earliestMs)
    refuse(`the clock of this host shows ${new Date(nowMs).toISOString()}; ${remedy}`)
  const skewMs = nowMs - (otherMs ?? nowMs)
  if (Math.abs(skewMs) <= limits.skewMs) return
  const offset = `${Math.round(Math.abs(skewMs) / 1000)} seconds ${skewMs > 0 ? 'ahead of' : 'behind'}`
  refuse(`the clock of this host is ${offset} that of the cluster; ${remedy} on both hosts`)
}

/** Returns the host's address that matches an address or a subnet, if it has one. */
export function findPlace({ links }: ClusterDependencies, wanted: string): Place | undefined {
  const interfaces = interfacesOf(links)
  const address = underlayAddress({ id: '', name: '', interfaces }, wanted)
  for (const { addresses, mac } of interfaces) {
    const subnet = addresses.find((cidr) => addressOf(cidr) === address)
    if (address !== undefined && subnet !== undefined) return { address, subnet, mac }
  }
  return undefined
}

/** Adds the option `--advertise` to a place. @throws ApiError */
export function withAdvertised(place: Place, given: string | undefined): Place {
  if (given === undefined) return place
  if (isIP(given) === 0 || !isRoutableUnicast(given))
    refuse(
      `--advertise ${given} is invalid; specify the IP address at which the other hosts reach this host`,
    )
  if (isIP(given) !== isIP(place.address))
    refuse(
      `--advertise ${given} and the address ${place.address} are of different families; specify --address too`,
    )
  const advertised = canonicalAddress(given)
  return { ...place, advertised: advertised === place.address ? undefined : advertised }
}

/**
 * Chooses the host's address: from the option, the setting `underlay`, the source of a connection to the cluster,
 * the default route, or the only address.
 */
export function choosePlace(
  host: ClusterDependencies,
  given: string | undefined,
  source?: string,
): Place {
  const all = interfacesOf(host.links).flatMap(({ addresses }) => addresses)
  const remedy = `specify --address with one of ${all.slice(0, 8).map(addressOf).join(', ')}`
  if (all.length === 0) refuse('this host has no address; connect it to a network first')
  if (given !== undefined && !isUnderlay(given))
    refuse(`${given} is neither an IP address nor a subnet; ${remedy}`)
  const wanted =
    given ??
    host.settings.underlay ??
    source ??
    sourceOfDefaultRoute(host) ??
    (all.length === 1 ? addressOf(all.join()) : undefined)
  if (wanted === undefined) refuse(`this host has no default route; ${remedy}`)
  const ofNat = isIP(given ?? '') === 0 ? '' : `. If NAT translates it, use --advertise ${given}`
  return (
    findPlace(host, wanted) ?? refuse(`${wanted} is not an address of this host; ${remedy}${ofNat}`)
  )
}

/** Returns the address from which the host sends through its default route. */
export function sourceOfDefaultRoute({ links }: ClusterDependencies): string | undefined {
  const route = [...links.routes(), ...links.routes6()].find(({ dst }) => dst.endsWith('/0'))
  if (route === undefined || route.source !== undefined) return route?.source
  const own = interfacesOf(links).find(({ name }) => name === route.interface)?.addresses ?? []
  const ofFamily = own.filter((cidr) => isIP(addressOf(cidr)) === isIP(addressOf(route.dst)))
  const { gateway } = route
  const cidr =
    ofFamily.find((local) => gateway !== undefined && isWithin(gateway, local)) ?? ofFamily[0]
  return cidr && addressOf(cidr)
}

/** Listens on the cluster's ports while `work` runs, which proves that they are free and lets others probe them. */
export async function withPorts<T>(address: string, work: () => Promise<T>): Promise<T> {
  const servers: Server[] = []
  try {
    for (const port of Object.values(ports)) {
      const server = createServer((socket) => socket.destroy())
      await once(server.listen(port, address), 'listening').catch((error) =>
        refuse(
          `the cluster needs TCP port ${port} of ${address} (${fieldsOf(error).code ?? errorMessage(error)}); ` +
            `stop the program that uses it, which ss -ltnp 'sport = ${port}' shows`,
        ),
      )
      servers.push(server)
    }
    return await work()
  } finally {
    await Promise.all(servers.map((server) => once(server.close(), 'close')))
  }
}

/** Returns the local address of a connection to a port, or undefined if it fails. */
export async function sourceFor(
  address: string,
  port: number,
  withinMs: number = limits.connectMs,
): Promise<string | undefined> {
  const socket = connect({ host: address, port }).on('error', () => {})
  try {
    await once(socket, 'connect', { signal: AbortSignal.timeout(withinMs) })
    return canonicalAddress(socket.localAddress ?? '')
  } catch {
    return undefined
  } finally {
    socket.destroy()
  }
}

/** Returns the cluster's ports that do not accept a connection at an address. */
export async function closedPorts(address: string): Promise<readonly number[]> {
  const all = Object.values(ports)
  const sources = await Promise.all(all.map((port) => sourceFor(address, port)))
  return all.filter((_, at) => sources[at] === undefined)
}
