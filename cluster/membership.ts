/**
 * The files of a cluster in the state directory. The host is a member exactly while `cluster.json` exists, so
 * writing that file commits `init` and `join`, and deleting it commits `leave`.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { writeSecretFile } from '../files/file.ts'
import { errorMessage, hasCode } from '../values/error.ts'
import { refuse } from './error.ts'
import {
  addressSchema,
  endpointOf,
  ports,
  type RosterMember,
  rosterSchema,
  voterAddresses,
} from './roster.ts'

const membershipSchema = z.object({
  format: z.literal(1),
  /** The address of an interface, on which this host listens. */
  address: addressSchema,
  /** The address at which the other hosts reach this host, if 1:1 NAT translates it to `address`. */
  advertised: addressSchema.optional(),
  /** The host takes another address of this subnet if it loses `address`. */
  subnet: z.string(),
  /** The MAC address of the interface with `address`. A copy of a virtual machine has another. */
  mac: z.string().optional(),
  /** The number of changes of the address. Of two machines with one identity, that with more changes is the member. */
  moves: z.int().optional(),
  /** The machine seems to be a copy of the member, and stays out of the cluster. */
  isCopy: z.boolean().optional(),
  /** A new authority has refused this host, which therefore cannot learn of its removal from a roster. */
  isRefused: z.boolean().optional(),
  /** Addresses at which an operator has said that other hosts are, until the roster has caught up. */
  peers: z.array(addressSchema).optional(),
  encrypts: z.boolean(),
  /** Set while `midonet cluster encrypt on` has this host in the mode `migrate`. */
  migrates: z.boolean().optional(),
  roster: rosterSchema,
  /** The generation of the etcd cluster from which the replica comes. */
  replicated: z.int(),
})

/** What a host knows about its cluster. */
export type ClusterMembership = z.infer<typeof membershipSchema>

/** A host's addresses in a cluster. */
export type Place = Pick<ClusterMembership, 'address' | 'subnet' | 'advertised' | 'mac'>

/** The endpoints of a host that must not use the store. Nothing can listen on port 0. */
export const noEndpoints: readonly string[] = ['127.0.0.1:0']

/** The paths of a cluster's files. */
export type ClusterFiles = Readonly<
  Record<
    'folder' | 'membership' | 'ca' | 'caKey' | 'certificate' | 'key' | 'revoked' | 'snapshots',
    string
  >
>

/** Returns the paths below a state directory. */
export function clusterFiles(stateDir: string): ClusterFiles {
  const folder = join(stateDir, 'cluster')
  return {
    folder,
    membership: join(folder, 'cluster.json'),
    ca: join(folder, 'ca.crt'),
    caKey: join(folder, 'ca.key'),
    certificate: join(folder, 'host.crt'),
    key: join(folder, 'host.key'),
    revoked: join(folder, 'revoked.crl'),
    snapshots: join(folder, 'snapshots'),
  }
}

/** Returns the membership, or undefined on a host outside such a cluster. @throws ApiError if the file is damaged */
export function readMembership({ membership }: ClusterFiles): ClusterMembership | undefined {
  try {
    return membershipSchema.parse(JSON.parse(readFileSync(membership, 'utf8')))
  } catch (error) {
    // Another user cannot open any store either, and gets that error instead.
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'EACCES')) return undefined
    const reason =
      error instanceof z.ZodError ? 'it is not valid in this version' : errorMessage(error)
    return refuse(
      `cannot read ${membership} (${reason}); restore the file, or delete it and join the cluster again`,
      error,
    )
  }
}

/** Writes the membership atomically. */
export function saveMembership(files: ClusterFiles, membership: ClusterMembership): void {
  writeSecretFile(files.membership, `${JSON.stringify(membership)}\n`)
}

/** Returns etcd's client endpoints. The roster may still have the previous address of this host. */
export function storeEndpoints(
  { roster, address, isCopy, isRefused }: ClusterMembership,
  hostId?: string,
): readonly string[] {
  if (isCopy === true || isRefused === true) return noEndpoints
  const own = roster.members.some(({ host, isVoter }) => isVoter && host === hostId)
  const others = { ...roster, members: roster.members.filter(({ host }) => host !== hostId) }
  return [...(own ? [address] : []), ...voterAddresses(others)].map((address) =>
    endpointOf(address, ports.store),
  )
}

/** Returns etcd's members, each with the address at which this host connects to it. */
export function reachableMembers(
  { roster, address }: ClusterMembership,
  hostId: string,
): readonly RosterMember[] {
  return roster.members.map((member) => (member.host === hostId ? { ...member, address } : member))
}

/** Returns the address at which the other hosts reach this host. */
export function publicAddressOf({ address, advertised }: Place): string {
  return advertised ?? address
}

/** Returns the addresses for this host's certificate, the public one first. */
export function addressesOf({ address, advertised }: Place): readonly string[] {
  return advertised === undefined ? [address] : [advertised, address]
}

/** Returns the addresses at which this host looks for other hosts, the voters first. */
export function knownAddresses(membership: ClusterMembership, hostId: string): readonly string[] {
  const { roster, peers = [] } = membership
  const members = roster.members.filter(({ host }) => host !== hostId)
  const all = [...voterAddresses({ ...roster, members }), ...peers, ...roster.contacts]
  return [...new Set(all)].filter((address) => !addressesOf(membership).includes(address))
}

/** Returns the TLS files with which this host connects to etcd. */
export function tlsFilesOf({ ca, certificate, key }: ClusterFiles) {
  return { caFile: ca, certFile: certificate, keyFile: key } as const
}
