/**
 * A host's reaction to a new authority. It follows a voter at once. A host without a vote creates an authority only
 * when it recovers the cluster, so it is followed only by hosts that have lost their store too, or on request.
 */
import { rmSync } from 'node:fs'
import { writeSecretFile } from '../../files/file.ts'
import type { Problem } from '../../problems/index.ts'
import { readCredentials, serialOf } from '../credentials.ts'
import { isRemoval, refuse, unavailable } from '../error.ts'
import type { ActiveMember } from '../host.ts'
import { knownAddresses, saveMembership } from '../membership.ts'
import { callAny, callHost, requestedPlace } from '../protocol.ts'
import { isVoterIn, type Succession } from '../roster.ts'
import { changeCredentials } from './credential-change.ts'
import { isAuthentic, isSigned } from './signature.ts'

/** The time without a store after which a host follows one that had no vote. An election takes a few seconds. */
const offlineMs = 5_000

interface Offer {
  readonly succession: Succession
  /** The id of the host that has created the authority. */
  readonly signer: string
  /** The address of a host that already has the authority. */
  readonly via: string
}

/** The announcement that a member has received. */
export class Successor {
  readonly #member: ActiveMember
  #offer: Offer | undefined
  #onlineMs: number

  constructor(member: ActiveMember) {
    this.#member = member
    this.#onlineMs = member.host.clock.now()
  }

  get problems(): readonly Problem[] {
    const offer = this.#current
    if (offer === undefined || this.#isDue(offer)) return []
    const host = this.#member.store?.get('host', offer.signer)?.name ?? offer.succession.address
    return [{ code: 'cluster-superseded', host }]
  }

  /** Keeps an announcement if a host that may vote has signed it. Returns whether it has. */
  offer(succession: Succession | undefined, via: string): boolean {
    if (succession === undefined || !isAuthentic(succession)) return false
    const serial = serialOf(succession.signer)
    const holder = this.#member.membership.roster.ledger.hosts.find(
      (host) => host.serial === serial,
    )
    if (holder === undefined || holder.noVote === true) return false
    const { roster } = this.#member.membership
    const isOfVoter = (id: string) => isVoterIn(roster, id)
    const known = this.#current
    // A host without a vote must not displace the announcement of a voter.
    if (known !== undefined && isOfVoter(known.signer) && !isOfVoter(holder.id)) return false
    if (!this.#isNews(succession)) return false
    this.#offer = { succession, signer: holder.id, via }
    return true
  }

  /** Follows an announcement if this host may do so by itself. @throws ApiError */
  async pass(): Promise<void> {
    const { store } = this.#member
    if (store === undefined || store.problem === undefined)
      this.#onlineMs = this.#member.host.clock.now()
    const offer = this.#current
    if (offer !== undefined && this.#isDue(offer)) await this.#change(offer)
  }

  /** Follows an announcement on the operator's request. @throws ApiError */
  follow(): Promise<void> {
    return this.#change(this.#current ?? refuse('no other host has taken over this cluster'))
  }

  get #current(): Offer | undefined {
    const { ledger } = this.#member.membership.roster
    const offer = this.#offer
    const isListed = ledger.hosts.some(({ id }) => id === offer?.signer)
    return offer !== undefined && isListed && this.#isNews(offer.succession) ? offer : undefined
  }

  #isNews({ ca, generation }: Succession): boolean {
    const { host, membership } = this.#member
    return generation > membership.roster.generation && ca !== readCredentials(host.files).ca
  }

  #isDue({ signer }: Offer): boolean {
    const isOffline = this.#member.host.clock.now() - this.#onlineMs > offlineMs
    return isOffline || isVoterIn(this.#member.membership.roster, signer)
  }

  async #change({ succession: { ca, address }, via }: Offer): Promise<void> {
    const member = this.#member
    const { host, membership } = member
    const { files } = host
    const trust = { ...readCredentials(files), ca }
    const addresses = new Set([via, address, ...knownAddresses(membership, host.hostId)])
    const { certificate, roster } = await callAny([...addresses], (at) =>
      callHost(at, 'certificate', requestedPlace(membership), trust),
    ).catch((error) => {
      if (isRemoval(error)) member.save({ isRefused: true })
      throw error
    })
    if (!isSigned(roster, ca)) unavailable('the new authority has not signed its roster')
    await member.pauseFor(async () => {
      await host.etcd.stop()
      await changeCredentials(files, member.membership.roster.generation, async () => {
        rmSync(files.caKey, { force: true })
        writeSecretFile(files.ca, ca)
        writeSecretFile(files.certificate, certificate)
        saveMembership(files, { ...member.membership, roster })
      })
      console.error(
        `midonet: the cluster has a new certificate authority, which ${address} has created`,
      )
      host.restart()
    })
  }
}
