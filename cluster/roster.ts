/**
 * The roster: the list of etcd's members, of revoked certificates and of those entitled to join. The voters write and
 * sign it. Hosts exchange it directly and keep it on disk, because they need it most when etcd is unreachable.
 */
import { isIPv6 } from 'node:net'
import { z } from 'zod'
import { migrateRoster } from '../migrations/cluster-ledger.ts'

/** The TCP ports of a cluster. They differ from etcd's defaults, which another etcd on the host may use. */
export const ports = { store: 7379, peers: 7380, service: 7381 } as const

/** The bounds of a roster. */
export const limits = {
  contacts: 16,
  revoked: 10_000,
  /** The revocations that outlast a new authority, so that the latest removals stay recognizable. */
  revokedOfFormer: 1_000,
  hosts: 4_000,
  tokens: 100,
  authorities: 32,
} as const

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

const signatureSchema = z.string().max(256)

/** The schema of a join token, without its secret. */
export const tokenSchema = z.object({
  id: z.string().max(64),
  digest: z.string().max(64),
  expiresMs: z.number(),
  /** The host that has printed the secret, if that is known. */
  createdBy: hostIdSchema.optional(),
  noVote: z.boolean().optional(),
  /** The number of hosts that the token admits, and that it has admitted. Without `used`, any host may have. */
  uses: z.int().optional(),
  used: z.int().optional(),
})

const holderSchema = z.object({
  id: hostIdSchema,
  serial: serialSchema,
  noVote: z.boolean().optional(),
  /** The id of the token with which the host has joined, if that is known. */
  token: z.string().max(64).optional(),
  /** The host is or was a voter, so its disk may have the key of the current authority. */
  hadKey: z.boolean().optional(),
})

/** The schema of the announcement of a new authority (access/signature.ts). */
export const successionSchema = z.object({
  ca: z.string().max(8_192),
  generation: z.int().min(0),
  /** The address and the public key of the host that has created the authority. */
  address: addressSchema,
  signer: z.string().max(8_192),
  signature: signatureSchema,
})

/** The schema of a ledger. */
export const ledgerSchema = z.object({
  hosts: z.array(holderSchema).max(limits.hosts),
  tokens: z.array(tokenSchema).max(limits.tokens),
  /** The fingerprints of the cluster's earlier authorities. */
  formerAuthorities: z.array(z.string().max(64)).max(limits.authorities),
  succession: successionSchema.optional(),
})

const currentRoster = z.object({
  /** The Unix time in seconds at which this etcd cluster began. Each restore and recovery raises it. */
  generation: z.int().min(0),
  version: z.int().min(0),
  members: z.array(memberSchema).min(1).max(16),
  /** The addresses of some other hosts, which may know a newer roster after all voters were lost. */
  contacts: z.array(addressSchema).max(limits.contacts),
  revoked: z.array(serialSchema).max(limits.revoked),
  ledger: ledgerSchema,
  signature: signatureSchema.optional(),
})

/** The schema of a roster, on disk, in etcd and in a call. */
export const rosterSchema = z.preprocess(migrateRoster, currentRoster)

/** The members of a cluster's etcd at one time. */
export type Roster = z.infer<typeof rosterSchema>
/** A host that runs etcd. */
export type RosterMember = z.infer<typeof memberSchema>

/** The hosts and tokens of a cluster. Every member can write to etcd, so they are part of the signed roster. */
export type Ledger = z.infer<typeof ledgerSchema>
/** A host's key that the authority has certified. */
export type Holder = z.infer<typeof holderSchema>
/** A join token as the cluster knows it. */
export type KnownToken = z.infer<typeof tokenSchema>
/** The announcement of a new authority. */
export type Succession = z.infer<typeof successionSchema>

/** Returns whether a host is a voter. */
export function isVoterIn({ members }: Roster, id: string): boolean {
  return members.some(({ host, isVoter }) => isVoter && host === id)
}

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
