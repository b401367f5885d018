/** The evidence for a lost quorum. One failed probe proves nothing, so it comes from a period and from all agents. */

import { existsSync } from 'node:fs'
import { pause } from '../../runtime/wait.ts'
import { StoreError } from '../../topology/error.ts'
import { EtcdStore } from '../../topology/store/etcd/store.ts'
import { readCredentials } from '../credentials.ts'
import { isRemoval, refuse } from '../error.ts'
import { EtcdAdmins } from '../etcd/admin.ts'
import { type MemberView, trustOf, withEtcd } from '../host.ts'
import { knownAddresses, publicAddressOf, reachableMembers, tlsFilesOf } from '../membership.ts'
import { callHost, orNothing, type ResponseOf } from '../protocol.ts'
import { readRecords } from '../registry.ts'
import { isVoterIn } from '../roster.ts'

const limits = {
  /** A loss must last for this many leases, which is far longer than an election or the restart of a member. */
  leases: 2,
  leaseMs: 10_000,
  pauseMs: 500,
} as const

/** What a host says about itself. */
export type Standing = ResponseOf<'standing'> & { readonly id: string; readonly address: string }

/** Returns the data directory of this host's etcd, if it is a voter that has one. */
export function ownData({ host, membership: { roster } }: MemberView): string | undefined {
  const own = roster.members.find((member) => member.host === host.hostId)
  const data = own && host.etcd.dataOf(roster.generation, own.id)
  return isVoterIn(roster, host.hostId) && existsSync(`${data}/member/wal`) ? data : undefined
}

/** Returns what this host says about itself. */
export async function ownStanding(member: MemberView): Promise<ResponseOf<'standing'>> {
  const { host, membership, store } = member
  const hasStore = store !== undefined && store.problem?.code !== 'store-unreachable'
  if (ownData(member) === undefined) return { hasStore }
  const admins = new EtcdAdmins(tlsFilesOf(host.files))
  const status = await admins.statusAt(membership.address)
  admins.close()
  // An etcd that has started without a quorum serves no client. The replica has followed it closely.
  const replicated = store instanceof EtcdStore ? store.etcdRevision : 0
  return { hasStore, revision: status?.revision ?? replicated, isEtcdSilent: status === undefined }
}

/** Returns the standing of each host that answers, that of this host first. */
async function readStandings(member: MemberView): Promise<readonly Standing[]> {
  const { host, membership } = member
  const ask = async (address: string) => {
    const standing = await orNothing(callHost(address, 'standing', {}, trustOf(member)))
    if (standing?.from === undefined) return []
    const { id } = standing.from
    const revision = isVoterIn(membership.roster, id) ? standing.revision : undefined
    return [
      { hasStore: standing.hasStore, isEtcdSilent: standing.isEtcdSilent, revision, id, address },
    ]
  }
  const [own, ...others] = await Promise.all([
    ownStanding(member),
    ...knownAddresses(membership, host.hostId).map(ask),
  ])
  const first = { ...own, id: host.hostId, address: publicAddressOf(membership) }
  const all = [first, ...others.flat()]
  return all.filter(({ id }, at) => all.findIndex((standing) => standing.id === id) === at)
}

/**
 * Returns the standings if no agent has had a store, and no voter a leader, for a whole period, or else undefined.
 * They include every host that has answered in that time, and that of this host is the first.
 */
export async function confirmLostQuorum(
  member: MemberView,
): Promise<readonly Standing[] | undefined> {
  const periodMs = limits.leases * (member.host.timers.lease ?? limits.leaseMs)
  const { clock } = member.host
  const beganMs = clock.now()
  const answered = new Map<string, Standing>()
  for (let sinceMs = beganMs; ; await pause(member.host, limits.pauseMs)) {
    const askedMs = clock.now()
    const [standings, isLed] = await Promise.all([readStandings(member), hasLeader(member)])
    for (const standing of standings) answered.set(standing.id, standing)
    if (isLed || standings.some(({ hasStore }) => hasStore)) {
      // Right after a loss, an agent and a follower have not noticed it yet.
      if (askedMs - beganMs > periodMs || (await canRead(member))) return undefined
      sinceMs = clock.now()
    } else if (askedMs - sinceMs > periodMs) return [...answered.values()]
  }
}

/** Rejects a new generation while the cluster continues without this host. @throws ApiError */
export async function requireNoRefusal(member: MemberView): Promise<void> {
  const { host, membership } = member
  const ask = async (address: string) => {
    const [isRefused, announcement] = await Promise.all([
      callHost(address, 'standing', {}, trustOf(member)).then(() => false, isRemoval),
      // After a rotation, the two hosts no longer accept each other's certificates.
      orNothing(callHost(address, 'succession', {}, {})),
    ])
    const { ca, generation = 0 } = announcement?.succession ?? {}
    const hasRotated =
      generation > membership.roster.generation && ca !== readCredentials(host.files).ca
    if (isRefused || hasRotated)
      refuse(
        `the cluster is running at ${address} and refuses this host, so this would create a second cluster. ` +
          'If midonet host list there lacks this host, it was removed; run midonet cluster leave --force',
      )
  }
  await Promise.all(knownAddresses(membership, host.hostId).map(ask))
}

async function hasLeader({ host, membership }: MemberView): Promise<boolean> {
  const admins = new EtcdAdmins(tlsFilesOf(host.files))
  const voters = reachableMembers(membership, host.hostId).filter(({ isVoter }) => isVoter)
  const statuses = await Promise.all(voters.map(({ address }) => admins.statusAt(address)))
  admins.close()
  return voters.some(({ id }, at) => statuses[at]?.id === id && statuses[at].leader !== undefined)
}

/** Returns whether a linearizable read succeeds, which proves a quorum. */
async function canRead({ host, membership }: MemberView): Promise<boolean> {
  try {
    await withEtcd(host, membership, readRecords)
    return true
  } catch (error) {
    if (error instanceof StoreError) return false
    throw error
  }
}
