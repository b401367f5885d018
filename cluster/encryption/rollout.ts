/**
 * `midonet cluster encrypt on`. The command checks all hosts, records the wish in etcd, and takes the first step on its
 * own host. Each host then takes its steps by itself, so neither an interruption nor a host that is down stops them:
 *
 *   off ── another host has a key, and the wish is recorded ─▶ migrate ── all hosts are in the zone ─▶ on
 *
 * A step is written to the membership file, and takes effect with a restart of the agent.
 */

import pMap from 'p-map'
import type { EncryptionStart } from '../../api/cluster.ts'
import { ApiError } from '../../api/error.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import { isStoreOutage } from '../../topology/error.ts'
import type { Host, Kind } from '../../topology/model.ts'
import type { Reader, Store } from '../../topology/store/store.ts'
import { refuse } from '../error.ts'
import { trustOf, withEtcd } from '../host.ts'
import type { Member } from '../member.ts'
import { callHost } from '../protocol.ts'
import { put, readRecords } from '../registry.ts'
import { type Readiness, readinessOf } from './readiness.ts'
import { encryptedMember, isAdmitted } from './record.ts'

/** The timers and bounds of the rollout. */
export const limits = {
  /** The interval of passes while a step is outstanding. */
  checkMs: 5_000,
  /** A host that is absent for less may only be restarting, and the last step would cut off its containers. */
  absentMs: 60_000,
  /** The move into WireGuard removes flows. Those that return only with a packet get this time before a restart. */
  settleMs: 5_000,
  calls: 32,
  obstaclesShown: 50,
} as const

/** The registry's record of the wish. */
const wish = { id: 'encrypt', value: 1 } as const

const watchedKinds: ReadonlySet<Kind> = new Set<Kind>(['hostKey', 'hostAlive', 'zoneMember'])

/** The result of a host's check. */
export type Answer = Readiness | 'down' | { readonly unreachable: string }

/** The part of one member in the rollout. */
export class Rollout {
  readonly #scope: Scope
  readonly #member: Member
  readonly #store: Store
  /** The time since which each host has been down. */
  #downSince: ReadonlyMap<string, number> = new Map()
  /** The time since which all hosts that are present have been in the zone. */
  #movedMs: number | undefined

  constructor(scope: Scope, member: Member, store: Store) {
    this.#scope = scope
    this.#member = member
    this.#store = store
    if (this.#isSettled) return
    scope.loop({
      name: 'cluster-encryption',
      triggers: [onStore(store, ({ kind }) => watchedKinds.has(kind))],
      pass: () => this.#pass(),
    })
  }

  /** Checks all hosts, and starts the rollout. It can be repeated at any time. @throws ApiError; StoreError */
  async begin(): Promise<EncryptionStart> {
    const { host, membership } = this.#member
    const store = this.#store
    if (this.#member.isRevoked || !isAdmitted(store, host.hostId))
      refuse('this host was removed from the cluster; use another host')
    await store.check(() => {})
    const warnings = judge(store, await this.#askHosts())
    await withEtcd(host, membership, (client) => client.txn([], [put('setting', wish)]))
    const isOff = !this.#isSettled && membership.migrates !== true
    if (isOff && !this.#member.restartWith({ migrates: true }))
      throw new ApiError('BUSY', 'another cluster command is running on this host; try again')
    return { warnings }
  }

  /** Whether this host has no step left. A setting overrides the cluster's choice. */
  get #isSettled(): boolean {
    const { host, membership } = this.#member
    return membership.encrypts || host.settings.encrypt !== undefined
  }

  async #askHosts(): Promise<ReadonlyMap<Host, Answer>> {
    const { host, membership } = this.#member
    const store = this.#store
    const { host: records } = await withEtcd(host, membership, readRecords)
    const trust = trustOf(this.#member)
    const ask = async ({ id }: Host): Promise<Answer> => {
      if (id === host.hostId) return readinessOf(host, store)
      if (store.get('hostAlive', id) === undefined) return 'down'
      const address = records.find((record) => record.id === id)?.address
      if (address === undefined) return { unreachable: 'its address is unknown' }
      try {
        const answer = await callHost(address, 'encryption', {}, trust)
        return answer.host === id ? answer : { unreachable: `another host has ${address}` }
      } catch (error) {
        if (!(error instanceof ApiError)) throw error
        return { unreachable: error.message }
      }
    }
    const hosts = store.list('host').filter(({ id }) => isAdmitted(store, id))
    return new Map(
      await pMap(hosts, async (host) => [host, await ask(host)] as const, {
        concurrency: limits.calls,
      }),
    )
  }

  async #pass(): Promise<number> {
    const member = this.#member
    const { host, membership } = member
    const store = this.#store
    if (this.#isSettled || member.isRevoked || !isAdmitted(store, host.hostId)) return idle
    if (membership.migrates !== true && store.list('hostKey').length === 0) return idle
    if (store.problem !== undefined) return limits.checkMs
    try {
      if (membership.migrates === true) {
        if (this.#mayFinish()) member.restartWith({ encrypts: true, migrates: undefined })
      } else {
        const { setting } = await withEtcd(host, membership, readRecords)
        if (setting.some(({ id }) => id === wish.id)) member.restartWith({ migrates: true })
      }
    } catch (error) {
      if (!isStoreOutage(store, error)) throw error
    }
    return limits.checkMs
  }

  #mayFinish(): boolean {
    const store = this.#store
    const nowMs = this.#scope.clock.now()
    const down = store.list('host').filter(({ id }) => store.get('hostAlive', id) === undefined)
    this.#downSince = new Map(down.map(({ id }) => [id, this.#downSince.get(id) ?? nowMs]))
    const isAbsent = (id: string) => nowMs - (this.#downSince.get(id) ?? nowMs) >= limits.absentMs
    const hasMoved = mayFinish(store, this.#member.host.hostId, isAbsent)
    this.#movedMs = hasMoved ? (this.#movedMs ?? nowMs) : undefined
    return nowMs - (this.#movedMs ?? nowMs) >= limits.settleMs
  }
}

/** Returns whether a host can stop sending in the clear without losing another host that is present. */
export function mayFinish(
  reader: Reader,
  hostId: string,
  isAbsent: (host: string) => boolean,
): boolean {
  const isInZone = (id: string) => encryptedMember(reader, id) !== undefined
  const others = reader.list('host').filter(({ id }) => isAdmitted(reader, id))
  return isInZone(hostId) && others.every(({ id }) => isInZone(id) || isAbsent(id))
}

/** Returns a warning for each host that could not be checked. @throws ApiError with all obstacles */
export function judge(reader: Reader, answers: ReadonlyMap<Host, Answer>): readonly string[] {
  const obstacles: string[] = []
  const warnings: string[] = []
  const subnets = new Map<string, string>()
  for (const [{ id, name }, answer] of answers) {
    if (answer === 'down') {
      if (reader.get('hostKey', id)?.mode === 'on') continue
      warnings.push(
        `host ${name} is down, and follows when it returns. It needs WireGuard. ` +
          'After a minute, its containers lose the other hosts until then',
      )
    } else if ('unreachable' in answer)
      warnings.push(
        `host ${name} could not be checked (${answer.unreachable}); no host stops accepting ` +
          'unencrypted traffic until it encrypts too',
      )
    else {
      obstacles.push(...answer.obstacles.map((obstacle) => `host ${name}: ${obstacle}`))
      subnets.set(answer.subnet, name)
    }
  }
  if (subnets.size > 1) {
    const all = [...subnets].map(([subnet, name]) => `${subnet} on ${name}`).join(', ')
    obstacles.push(
      `the inner subnets differ (${all}); give all hosts the same MIDONET_ENCRYPT_SUBNET`,
    )
  }
  if (reader.list('vtep').length > 0)
    obstacles.push(
      'the cluster has a hardware VTEP, which cannot encrypt; set MIDONET_ENCRYPT=migrate on all hosts instead',
    )
  if (obstacles.length === 0) return warnings
  const more = obstacles.length - limits.obstaclesShown
  const lines = obstacles.sort().slice(0, limits.obstaclesShown)
  return refuse(
    `the cluster cannot encrypt yet, so nothing was changed:\n  ${lines.join('\n  ')}` +
      (more > 0 ? `\n  and ${more} more` : ''),
  )
}
