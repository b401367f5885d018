/**
 * The roster: the list of etcd's members and of revoked certificates. The controller writes it, and hosts exchange
 * it directly and keep it on disk, because they need it most when etcd is unreachable.
 */
import { isIPv6 } from 'node:net'
import { z } from 'zod'

/** The TCP ports of a cluster. They differ from etcd's defaults, which another etcd on the host may use. */
export const ports = { store: 7379, peers: 7380, service: 7381 } as const

/** The bounds of a roster. */
export const limits = { contacts: 16, revoked: 10_000 } as const

/** An address of a host. */
export const addressSchema = z.union([z.ipv4(), z.ipv6()])
/** A host's id. It becomes part of etcd's arguments. */
export const hostIdSchema = z.string().regex(/^[0-9a-f-]{36}$/)
/** The serial number of a host's certificates. */
export const serialSchema = z.string().regex(/^[0-9a-f]{32}$/)

const memberSchema = z.object({
  /** etcd's id of the member, in decimal. */
  id: z.string().regex(/^\d{1,20}$/),
  host: hostIdSchema,
  address: addressSchema,
  isVoter: z.boolean(),
  isDown: z.boolean(),
})

/** The schema of a roster. */
export const rosterSchema = z.object({
  /** The Unix time in seconds at which this etcd cluster began. Each restore and recovery raises it. */
  generation: z.int().min(0),
  version: z.int().min(0),
  members: z.array(memberSchema).min(1).max(16),
  /** The addresses of some other hosts, which may know a newer roster after all voters were lost. */
  contacts: z.array(addressSchema).max(limits.contacts),
  revoked: z.array(serialSchema).max(limits.revoked),
})

/** The members of a cluster's etcd at one time. */
export type Roster = z.infer<typeof rosterSchema>
/** A host that runs etcd. */
export type RosterMember = z.infer<typeof memberSchema>

/** Returns whether a roster replaces another. */
export function isNewer(roster: Roster, other: Roster): boolean {
  if (roster.generation !== other.generation) return roster.generation > other.generation
  return roster.version > other.version
}

/** Returns the addresses of the voters, those that are down last. */
export function voterAddresses({ members }: Roster): readonly string[] {
  return members
    .filter(({ isVoter }) => isVoter)
    .toSorted((a, b) => Number(a.isDown) - Number(b.isDown))
    .map(({ address }) => address)
}

/** Formats an address with a port. */
export function endpointOf(address: string, port: number): string {
  return `${isIPv6(address) ? `[${address}]` : address}:${port}`
}

/** Returns the URL at which a member listens to the other members. */
export function peerUrlOf(address: string): string {
  return `https://${endpointOf(address, ports.peers)}`
}
