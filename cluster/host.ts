/** The local host, as the parts of the cluster see it. */

import { readFileSync } from 'node:fs'
import type { Settings } from '../core/settings.ts'
import type { Timers } from '../core/timers.ts'
import type { Links } from '../datapath/link.ts'
import type { DockerClient } from '../driver/engine/docker.ts'
import { writeSecretFile } from '../files/file.ts'
import type { Lifetime } from '../runtime/wait.ts'
import { EtcdClient } from '../topology/store/etcd/client.ts'
import type { Store } from '../topology/store/store.ts'
import { type Authority, certificateMs, publicKeyOf, readCredentials } from './credentials.ts'
import type { EtcdProcess } from './etcd/process.ts'
import {
  addressesOf,
  type ClusterFiles,
  type ClusterMembership,
  type Place,
  storeEndpoints,
  tlsFilesOf,
} from './membership.ts'
import type { Trust } from './protocol.ts'
import type { Roster } from './roster.ts'
import type { Subject } from './x509.ts'

/** Work that runs between the end of this agent and the start of the next. It may return a warning. */
export type Handover = () => Promise<string | undefined>

/** Receives a line of progress. */
export type Report = (line: string) => void

/** The dependencies of every cluster operation. */
export interface ClusterDependencies extends Required<Lifetime> {
  /** The settings as the operator gave them, without those of the cluster. */
  readonly settings: Settings
  readonly timers: Timers
  readonly hostId: string
  readonly files: ClusterFiles
  readonly etcd: EtcdProcess
  readonly links: Links
  readonly client: Pick<DockerClient, 'hasSocket' | 'engine' | 'hasIngress'>
  /** Replaces the agent with a new one, which reads its settings again. The kernel keeps forwarding. */
  restart(handover?: Handover): void
}

/** The state of the running member. */
export interface MemberView {
  readonly host: ClusterDependencies
  readonly membership: ClusterMembership
  /** Undefined while the agent is starting. */
  readonly store: Store | undefined
  /** Keeps a roster if it is newer. The caller has checked its origin. */
  adopt(roster: Roster): void
}

/** The running member, for the parts that change it. */
export interface ActiveMember extends MemberView {
  /** Saves a change of the membership. */
  save(change: Partial<ClusterMembership>): void
  /** Runs `work` while this member leaves etcd's process and the roster alone. A success ends in a restart. */
  pauseFor<T>(work: () => Promise<T>): Promise<T>
}

/** Returns whether this host sends only encrypted traffic. Its setting overrides the choice of `init`. */
export function isEncrypted(
  { settings }: ClusterDependencies,
  { encrypts }: ClusterMembership,
): boolean {
  return settings.encrypt === undefined ? encrypts : settings.encrypt === 'on'
}

/** Issues a certificate for any host. */
export async function issueCertificate(
  { timers }: ClusterDependencies,
  authority: Authority,
  subject: Subject,
): Promise<string> {
  const { issue } = await import('./x509.js')
  return issue(authority, subject, timers.certificate ?? certificateMs)
}

/** Issues and stores the certificate of this host, which is a voter. */
export async function issueOwn(
  host: ClusterDependencies,
  authority: Authority,
  place: Place,
): Promise<void> {
  const publicKey = publicKeyOf(readFileSync(host.files.key, 'utf8'))
  const subject = { host: host.hostId, addresses: addressesOf(place), publicKey }
  writeSecretFile(host.files.certificate, await issueCertificate(host, authority, subject))
}

/** Returns what a member presents to other agents, and whom it trusts. */
export function trustOf({ host, membership }: Pick<MemberView, 'host' | 'membership'>): Trust {
  return { ...readCredentials(host.files), revoked: membership.roster.revoked }
}

/** Runs `work` with a connection to the cluster's etcd. */
export async function withEtcd<T>(
  { files, hostId }: ClusterDependencies,
  membership: ClusterMembership,
  work: (client: EtcdClient) => Promise<T>,
): Promise<T> {
  const endpoints = storeEndpoints(membership, hostId)
  const client = new EtcdClient({ ...tlsFilesOf(files), endpoints, timeouts: 'long' })
  try {
    return await work(client)
  } finally {
    client.close()
  }
}
