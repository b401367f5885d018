/**
 * The controller, which is active on the host of etcd's leader. It revokes the certificates of removed hosts,
 * changes the members (voters.ts), maintains their databases (maintenance.ts), and sends each new roster to all hosts.
 */
import createDebug from 'debug'
import type { Clock } from '../runtime/clock.ts'
import type { Findings } from '../runtime/health.ts'
import type { Scope } from '../runtime/scope.ts'
import { StoreError } from '../topology/error.ts'
import type { Store } from '../topology/store/store.ts'
import { amendRoster, RosterDraft } from './access/draft.ts'
import { exchangeWith } from './access/exchange.ts'
import { pruneHost, refreshRoster } from './access/upkeep.ts'
import { readAuthority } from './credentials.ts'
import { type EtcdAdmin, EtcdAdmins, type EtcdMember, type EtcdStatus } from './etcd/admin.ts'
import { maintainMembers, promoteSoon } from './etcd/maintenance.ts'
import { minorOf } from './etcd/process.ts'
import { nextStep, type Seat, type Step, targetOf } from './etcd/voters.ts'
import { type MemberView, trustOf } from './host.ts'
import { reachableMembers, tlsFilesOf } from './membership.ts'
import { callHost, orNothing } from './protocol.ts'
import * as registry from './registry.ts'
import { isNewer, peerUrlOf, type Roster } from './roster.ts'

const log = createDebug('midonet:cluster')

const limits = {
  busyMs: 300,
  idleMs: 5_000,
  retryMs: 1_000,
  /** etcd rejects most changes for a few seconds after the previous one. A longer failure is a problem. */
  rejectedMs: 60_000,
  maintenanceMs: 60_000,
  /** The times after which a voter is replaced, and after which a learner that has not caught up is removed. */
  voterMs: 600_000,
  learnerMs: 300_000,
  /** A voter counts as down in the roster after this part of `voterMs`. */
  downShare: 1 / 30,
  /** The number of hosts that one pass asks for a vote, and to which it sends the roster. */
  candidates: 8,
  deliveries: 64,
} as const

/** The cluster as the leader sees it at the start of a pass. */
interface View {
  readonly admin: EtcdAdmin
  readonly own: EtcdStatus
  readonly store: Store
  readonly draft: RosterDraft
  readonly records: registry.Records
  readonly roster: Roster
  readonly members: readonly EtcdMember[]
  /** By member id, for the members that respond. */
  readonly statuses: ReadonlyMap<string, EtcdStatus>
}

/** Returns whether etcd has another address for a member than the roster. */
function hasMoved({ roster, members }: View, id: string): boolean {
  const seat = roster.members.find((member) => member.id === id)
  const urls = members.find((member) => member.id === id)?.urls
  return seat !== undefined && urls !== undefined && urls.join() !== peerUrlOf(seat.address)
}

/** The controller of one host. */
export class ClusterController {
  readonly #member: MemberView
  readonly #clock: Clock
  readonly #admins: EtcdAdmins
  readonly #findings: Findings
  /** By member id, the times since which this leader has known the member and has not reached it. */
  readonly #seen = new Map<string, { readonly firstMs: number; downMs: number | undefined }>()
  /** By host id, the time of its last addition, so that a host that has failed is tried last. */
  readonly #tried = new Map<string, number>()
  /** By host id, the roster that it has, and the time of the last attempt to send one. */
  readonly #delivered = new Map<string, { roster?: Roster; triedMs: number }>()
  #maintenanceMs = 0
  /** The time since which etcd has rejected every pass. */
  #rejectedSinceMs: number | undefined

  constructor(scope: Scope, member: MemberView) {
    this.#member = member
    this.#clock = scope.clock
    this.#admins = scope.own(new EtcdAdmins(tlsFilesOf(member.host.files)))
    this.#findings = scope.findings()
  }

  /** Runs a pass, and returns the delay until the next. */
  async pass(): Promise<number> {
    const { host, membership, store } = this.#member
    const hasSeat = membership.roster.members.some((member) => member.host === host.hostId)
    const own = hasSeat ? await this.#admins.statusAt(membership.address) : undefined
    if (own === undefined || own.leader !== own.id || store === undefined) {
      this.#seen.clear()
      this.#findings.set([])
      this.#rejectedSinceMs = undefined
      this.#admins.close(hasSeat ? [membership.address] : [])
      return hasSeat && own?.leader === undefined ? limits.retryMs : limits.idleMs
    }
    // A new voter fetches the key within moments.
    if (readAuthority(host.files) === undefined) return limits.busyMs
    try {
      const isBusy = await this.#lead(await this.#look(own, store))
      this.#rejectedSinceMs = undefined
      return isBusy ? limits.busyMs : limits.idleMs
    } catch (error) {
      if (!(error instanceof StoreError)) throw error
      this.#rejectedSinceMs ??= this.#clock.now()
      const isLasting = this.#clock.now() - this.#rejectedSinceMs > limits.rejectedMs
      if (isLasting && store.problem === undefined) throw error
      log('the controller will try again: %s', error)
      return limits.retryMs
    }
  }

  async #look(own: EtcdStatus, store: Store): Promise<View> {
    const { membership } = this.#member
    const admin = this.#admins.at(membership.address)
    const records = await registry.readRecords(admin.client)
    this.#findings.set(
      records.unreadable.map((record) => ({ code: 'cluster-record-invalid', record })),
    )
    const draft = new RosterDraft(this.#member, records)
    const roster = draft.base
    const members = await admin.members()
    const statuses = new Map([[own.id, own]])
    const others = roster.members.filter(({ id }) => id !== own.id)
    await Promise.all(
      others.map(async ({ id, address }) => {
        const status = await this.#admins.statusAt(address)
        if (status?.id === id && status.leader !== undefined) statuses.set(id, status)
      }),
    )
    this.#admins.close([membership.address, ...others.map(({ address }) => address)])
    const nowMs = this.#clock.now()
    for (const id of this.#seen.keys())
      if (!members.some((member) => member.id === id)) this.#seen.delete(id)
    for (const { id } of members) {
      const seen = this.#seen.get(id) ?? { firstMs: nowMs, downMs: undefined }
      seen.downMs = statuses.has(id) ? undefined : (seen.downMs ?? nowMs)
      this.#seen.set(id, seen)
    }
    return { admin, own, store, draft, records, roster, members, statuses }
  }

  /** Makes at most one change. Returns whether more may follow. */
  async #lead(view: View): Promise<boolean> {
    const { roster, statuses, records } = view
    // A full database rejects all other work.
    if (this.#clock.now() > this.#maintenanceMs && statuses.size === view.members.length) {
      this.#maintenanceMs = this.#clock.now() + limits.maintenanceMs
      const { membership, host } = this.#member
      const voters = reachableMembers({ ...membership, roster }, host.hostId).flatMap(
        ({ id, address, isVoter }) => {
          const status = statuses.get(id)
          return isVoter && status ? { admin: this.#admins.at(address), status } : []
        },
      )
      await maintainMembers(voters)
    }
    this.#member.adopt(roster)
    if (await this.#publish(view, this.#seatsInRoster(view))) return true
    void this.#deliver(roster, records.host)
    if (await pruneHost(view.draft, view.store)) {
      await view.draft.commit(view.admin.client)
      return true
    }
    const step = await this.#decide(view)
    if (step !== undefined) await this.#take(step, view)
    for (const { id, address, isVoter } of roster.members)
      if (isVoter && hasMoved(view, id)) await view.admin.setUrl(id, peerUrlOf(address))
    return step !== undefined
  }

  get #voterMs(): number {
    return this.#member.host.timers.voterDown ?? limits.voterMs
  }

  #downMs(id: string): number | undefined {
    const sinceMs = this.#seen.get(id)?.downMs
    return sinceMs === undefined ? undefined : this.#clock.now() - sinceMs
  }

  #seatsInRoster({ roster, members, records }: View): Roster['members'] {
    return roster.members.flatMap(({ id, host, address }) => {
      const member = members.find((member) => member.id === id)
      if (member === undefined) return []
      const isVoter = !member.isLearner
      const isDown = isVoter && (this.#downMs(id) ?? 0) > this.#voterMs * limits.downShare
      const current = records.host.find((record) => record.id === host)?.address ?? address
      return { id, host, address: current, isVoter, isDown }
    })
  }

  /** Writes the roster if it has changed, and returns whether it has. */
  async #publish({ admin, draft }: View, members: Roster['members']): Promise<boolean> {
    refreshRoster(draft, members)
    return (await draft.commit(admin.client)) !== 'unchanged'
  }

  /** Sends the roster to the hosts that lack it. A host behind NAT asks for it instead. */
  async #deliver(roster: Roster, hosts: readonly registry.HostRecord[]): Promise<void> {
    const { host } = this.#member
    const nowMs = this.#clock.now()
    const ids = new Set(hosts.map(({ id }) => id))
    for (const map of [this.#delivered, this.#tried])
      for (const id of map.keys()) if (!ids.has(id)) map.delete(id)
    const triedMs = (id: string) => this.#delivered.get(id)?.triedMs ?? -Infinity
    const due = hosts.filter(({ id, state }) => {
      const known = this.#delivered.get(id)?.roster
      if (id === host.hostId || state === 'joining') return false
      return known === undefined ? nowMs - triedMs(id) > 1_000 : isNewer(roster, known)
    })
    const chosen = due.toSorted((a, b) => triedMs(a.id) - triedMs(b.id)).slice(0, limits.deliveries)
    await Promise.allSettled(
      chosen.map(async ({ id, address }) => {
        this.#delivered.set(id, { triedMs: nowMs })
        const answering = await exchangeWith(this.#member, address)
        if (answering === id) this.#delivered.set(id, { roster, triedMs: nowMs })
      }),
    )
  }

  async #decide(view: View): Promise<Step | undefined> {
    const { records, roster, members, store, own } = view
    const staying = registry
      .stayingHosts(records)
      .filter((id) => store.get('removedHost', id) === undefined)
    const hostOf = (id: string) => roster.members.find((member) => member.id === id)?.host
    const seats = members.map(
      ({ id, isLearner }): Seat => ({
        id,
        isVoter: !isLearner,
        isLeader: id === own.id,
        downMs: this.#downMs(id),
        // etcd before 3.5.31 lists a learner as a voter once its address is updated, so it is added again instead.
        mustGo: !staying.some((host) => host === hostOf(id)) || (isLearner && hasMoved(view, id)),
        ageMs: this.#clock.now() - (this.#seen.get(id)?.firstMs ?? 0),
      }),
    )
    const wanted = registry.wantedVoters(records)
    const isDead = ({ downMs = -1 }: Seat) => downMs >= this.#voterMs
    const isLooking =
      seats.every(({ isVoter }) => isVoter) &&
      (seats.length < targetOf(staying.length, wanted) ||
        seats.some((seat) => seat.mustGo || isDead(seat)))
    // A host whose member is dead, for example after it has lost its data, can take a new seat.
    const seated = seats.filter((seat) => !isDead(seat)).map(({ id }) => hostOf(id))
    const free = records.host.filter(
      ({ id }) =>
        staying.includes(id) && !seated.includes(id) && store.get('hostAlive', id) !== undefined,
    )
    const spares = isLooking ? await this.#findSpares(free, view) : []
    const patience = { voterMs: this.#voterMs, learnerMs: limits.learnerMs }
    return nextStep({ seats, hosts: staying.length, wanted, spares, patience })
  }

  /** Returns the hosts that this host reaches, and whose etcd can join: that of the same or the next release. */
  async #findSpares(free: readonly registry.HostRecord[], { statuses }: View) {
    const trust = trustOf(this.#member)
    const oldest = Math.min(...[...statuses.values()].map(({ version }) => minorOf(version)))
    const start = Math.floor(Math.random() * free.length)
    const asked = [...free.slice(start), ...free.slice(0, start)].slice(0, limits.candidates)
    const found = await Promise.all(
      asked.map(async ({ id, address }) => {
        const { from, etcd } = (await orNothing(callHost(address, 'candidate', {}, trust))) ?? {}
        // The record is the host's own word, but its certificate is not.
        const mayVote = from?.id === id && !from.noVote
        return mayVote && (etcd === oldest || etcd === oldest + 1) ? [id] : []
      }),
    )
    return found.flat().toSorted((a, b) => (this.#tried.get(a) ?? 0) - (this.#tried.get(b) ?? 0))
  }

  async #take(step: Step, view: View): Promise<void> {
    const { admin, records } = view
    log('%o', step)
    if (step.kind === 'lead') return admin.moveLeader(step.id)
    if (step.kind === 'promote')
      return promoteSoon(
        admin,
        step.id,
        this.#clock.now() - (this.#seen.get(step.id)?.firstMs ?? 0),
      )
    if (step.kind !== 'add') return admin.remove(step.id)
    const { host } = step
    const address = records.host.find(({ id }) => id === host)?.address ?? ''
    const id = await admin.addLearner(peerUrlOf(address))
    this.#tried.set(host, this.#clock.now())
    // If this fails, the next pass finds a member without a host and removes it.
    await amendRoster(this.#member, (draft) => {
      const others = draft.members.filter((member) => member.id !== id)
      draft.members = [...others, { id, host, address, isVoter: false, isDown: false }]
    })
  }
}
