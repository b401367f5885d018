/**
 * `midonet cluster address`, in two operations with a restart between them: the host takes its own address, and then
 * finds the other hosts. If all voters have moved, their members of etcd cannot find each other, and cannot change
 * their addresses without a quorum. One of them then starts a new generation.
 */
import { isIP } from 'node:net'
import type { ClusterRequest } from '../../api/cluster.ts'
import { underlayAddress } from '../../core/host/underlay.ts'
import { poll } from '../../runtime/wait.ts'
import { canonicalAddress } from '../../topology/cidr.ts'
import { exchangeWith } from '../access/exchange.ts'
import { choosePlace, findPlace, withAdvertised, withPorts } from '../checks.ts'
import { refuse } from '../error.ts'
import type { Report } from '../host.ts'
import type { Member } from '../member.ts'
import { type Place, publicAddressOf } from '../membership.ts'
import { continueAlone } from '../recovery/recovery.ts'
import { confirmLostQuorum, type Standing } from '../recovery/standing.ts'
import { ports } from '../roster.ts'
import { hasTwinAt } from './twin.ts'

const limits = {
  /** The time that the store of a host needs to connect after its cluster has a quorum. */
  connectMs: 5_000,
  /** The time that the controller needs to publish a new address, including an election. */
  publishMs: 20_000,
} as const

type RequestOf<K> = Extract<ClusterRequest, { readonly operation: K }>

/** Sets the addresses of this host, and restarts the agent if they have changed. @throws ApiError */
export async function setAddress(
  member: Member,
  request: RequestOf<'address'>,
  report: Report,
): Promise<void> {
  const { host, membership } = member
  for (const peer of request.peers)
    if (isIP(peer) === 0)
      refuse(`--peer ${peer} is invalid; specify the IP address of another host`)
  for (const given of [request.address, request.advertise])
    if (given !== undefined && isIP(given) !== 0)
      await requireNoOtherOwner(member, canonicalAddress(given))
  const held = findPlace(host, membership.address)
  const chosen = (request.address === undefined && held) || choosePlace(host, request.address)
  const place = withAdvertised(chosen, request.advertise ?? membership.advertised)
  const isSame = place.address === membership.address && place.advertised === membership.advertised
  if (!member.presence.isConfirmed) await requireOnlyMachine(member)
  const peers = await checkPeers(member, place, request.peers)
  if (isSame && membership.isCopy !== true) {
    if (peers.length > 0) member.save({ peers })
    return report(`this host has the address ${publicAddressOf(place)}`)
  }
  if (place.address !== membership.address) await withPorts(place.address, async () => {})
  await member.pauseFor(async () => {
    const moves = (membership.moves ?? 0) + 1
    const known = peers.length > 0 ? peers : membership.peers
    member.save({ advertised: undefined, ...place, moves, isCopy: undefined, peers: known })
    report(`this host takes the address ${publicAddressOf(place)}`)
    host.restart()
  })
}

/** Rejects the address of another member. The operator has probably typed the command on the wrong host. */
async function requireNoOtherOwner(member: Member, address: string): Promise<void> {
  const { host, membership, store } = member
  if (address === membership.advertised || findPlace(host, address) !== undefined) return
  // A host that has not taken its new address yet does not answer there, but may have published it.
  const owner =
    (await exchangeWith(member, address)) ??
    store?.list('host').find((other) => underlayAddress(other, address) !== undefined)?.id ??
    membership.roster.members.find((seat) => seat.address === address)?.host
  if (owner === undefined || owner === host.hostId) return
  const name = store?.get('host', owner)?.name ?? owner
  refuse(
    `${address} is the address of host ${name}, so nothing was changed; ` +
      `to find that host there, run: midonet cluster address --peer ${address}`,
  )
}

async function requireOnlyMachine({ host, membership }: Member): Promise<void> {
  const previous = publicAddressOf(membership)
  if (await hasTwinAt(host.files, previous))
    refuse(
      `the machine at ${previous} is this host, and it is running; ` +
        'run midonet cluster leave here to make this copy a new host',
    )
}

async function checkPeers(member: Member, own: Place, given: readonly string[]): Promise<string[]> {
  const peers = [...new Set(given.map(canonicalAddress))]
  for (const peer of peers)
    if (peer === own.address || peer === own.advertised)
      refuse(`--peer ${peer} is this host; specify the address of another host`)
  const answers = peers.map(async (peer) => {
    let isAnnounced = false
    const id = await exchangeWith(member, peer, (succession) => {
      isAnnounced = member.successor.offer(succession, peer)
    })
    return id !== undefined || isAnnounced
  })
  const silent = peers[(await Promise.all(answers)).indexOf(false)]
  if (silent !== undefined)
    refuse(
      `no host of this cluster answers on TCP port ${ports.service} of ${silent}; ` +
        `if it has a new address, run midonet cluster address ${silent} there first`,
    )
  return peers
}

/**
 * Waits until the store works and the roster has this host's address. Starts a new generation if the voters cannot
 * find each other. @throws ApiError
 */
export async function reconnect(member: Member, report: Report): Promise<void> {
  const own = publicAddressOf(member.membership)
  if (member.store?.problem === undefined) return await awaitRoster(member, report)
  report('looking for the other hosts')
  const standings = await confirmLostQuorum(member)
  if (standings === undefined) return await awaitStore(member, report)
  const { roster } = member.membership
  const voters = standings.filter(({ revision }) => revision !== undefined)
  if (voters.length * 2 <= roster.members.filter(({ isVoter }) => isVoter).length)
    return report(
      'warning: the cluster has no quorum yet; if the other hosts have new addresses too, ' +
        `run midonet cluster address --peer ${own} on each of them`,
    )
  const isMoved = ({ id, address }: Standing) =>
    roster.members.some((member) => member.host === id && member.address !== address)
  if (!voters.some(isMoved))
    refuse(
      'the voters answer at their known addresses, but have no quorum; run midonet status on each, ' +
        `and allow TCP ports ${ports.store} to ${ports.service} between them`,
    )
  const [best] = voters.toSorted((a, b) => (b.revision ?? 0) - (a.revision ?? 0))
  if (best !== undefined && best.id !== member.host.hostId) {
    const peers = standings
      .filter(({ id }) => id !== best.id)
      .map(({ address }) => `--peer ${address}`)
    refuse(
      `the voter at ${best.address} has the newest data; run midonet cluster address ${peers.join(' ')} there`,
    )
  }
  report(
    'the voters cannot reach each other at their previous addresses, so this host starts the store again',
  )
  await continueAlone(member)
}

async function awaitStore(member: Member, report: Report): Promise<void> {
  const pace = { everyMs: 100, withinMs: limits.connectMs }
  if (await poll(member.host, pace, () => member.store?.problem === undefined))
    return await awaitRoster(member, report)
  report(
    'warning: the cluster has a quorum, but this host has not reached it yet; see midonet status',
  )
}

/** Tokens and joining hosts take the addresses of the voters from the roster. */
async function awaitRoster(member: Member, report: Report): Promise<void> {
  if (await member.untilSeatIsCurrent(limits.publishMs)) return
  report(
    'warning: the cluster still lists the previous address of this host; ' +
      'check midonet cluster status before you create a token',
  )
}
