/** Keeps the etcd of this host as the roster says. */
import { existsSync } from 'node:fs'
import { writeSecretFile } from '../../text/file.ts'
import { type Authority, readCredentials } from '../credentials.ts'
import { unavailable } from '../error.ts'
import type { ClusterDependencies, MemberView } from '../host.ts'
import { type ClusterMembership, publicAddressOf } from '../membership.ts'

/** The supervisor of one member. */
export class EtcdSupervisor {
  readonly #member: MemberView
  /** The serial numbers in the revocation list on disk. */
  #revoked: string | undefined
  /** The number of consecutive passes that have found etcd stopped. */
  #starts = 0

  constructor(member: MemberView) {
    this.#member = member
  }

  /** Whether the last pass had to start etcd. */
  get isFailing(): boolean {
    return this.#starts > 0
  }

  /** Rejects if etcd does not run although it should. */
  async pass(): Promise<void> {
    const { host, membership } = this.#member
    const { files, etcd } = host
    const { roster } = membership
    if (!roster.members.some((one) => one.host === host.hostId))
      return void (await followRoster(host, membership))
    const { ca, key } = readCredentials(files)
    const authority = { certificate: ca, key }
    if (this.#revoked !== roster.revoked.join() || !existsSync(files.revoked))
      await writeRevoked(host, authority, roster.revoked)
    this.#revoked = roster.revoked.join()
    this.#starts = (await followRoster(host, membership)) ? 0 : this.#starts + 1
    if (this.#starts > 2) unavailable(etcd.failure)
  }
}

/** Writes the revocation list, which etcd reads for each new connection. */
export async function writeRevoked(
  { files }: ClusterDependencies,
  authority: Authority,
  serials: readonly string[],
): Promise<void> {
  const { revocationList } = await import('../x509.js')
  writeSecretFile(files.revoked, await revocationList(authority, serials))
}

/** Starts or stops etcd as the roster says. Returns false if it had to be started. */
export async function followRoster(
  { etcd, hostId }: ClusterDependencies,
  membership: ClusterMembership,
): Promise<boolean> {
  const { generation, members } = membership.roster
  const address = publicAddressOf(membership)
  const own = members.find(({ host }) => host === hostId)
  const data = own && etcd.dataOf(generation, own.id)
  if (data === undefined) await etcd.stop()
  const wasRunning =
    data === undefined ||
    (await etcd.ensure({ hostId, data, address, listen: membership.address, members }))
  etcd.retireData(data)
  return wasRunning
}
