/**
 * The planned end of BGP sessions. A change of the topology unplugs a port at once, so the API first has the gateway
 * move the traffic elsewhere, while the port still forwards:
 *
 *   API      request ─────────────────────────────────────────────────────────▶ commit ▸ delete the request
 *   gateway     └▶ ask the peer to prefer other paths ▸ close the session ▸ confirm ┘
 */
import { randomUUID } from 'node:crypto'
import type { Scope } from '../runtime/scope.ts'
import { until } from '../runtime/wait.ts'
import { isWithin } from '../topology/cidr.ts'
import type { Kind, ObjectOf } from '../topology/model.ts'
import type { Draft, Reader, Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import type { DrainStage } from './daemon.ts'
import { placePorts } from './plan.ts'

/** The durations of the steps. */
export const limits = {
  /** The time that peers have to select other paths. */
  drainingMs: 2_000,
  /** The time for which the port still forwards after its session has closed. */
  closedMs: 1_000,
  /** The time after which a change is committed without the gateway's confirmation. */
  confirmMs: 10_000,
  /** The age at which a gateway ignores a request, in case its writer failed to delete it. */
  requestMs: 60_000,
  /** The interval at which a gateway advances its requests. */
  advanceMs: 25,
} as const

/** The kinds of objects that determine which sessions exist. */
export const sessionKinds: ReadonlySet<Kind> = new Set([
  'bridge',
  'router',
  'port',
  'binding',
  'bgpPeer',
])

type Request = ObjectOf<'bgpDrain'>

/**
 * Drains the sessions that a change would end, and then calls `commit`. An invalid change drains nothing.
 * @throws what `store.check` throws for `change`, and what `commit` throws
 */
export async function drainBefore<T>(
  scope: Scope,
  { store, host }: { readonly store: Store; readonly host: string },
  change: { readonly kinds: readonly Kind[]; readonly apply: (draft: Draft) => unknown },
  commit: () => Promise<T>,
): Promise<T> {
  const before = change.kinds.some((kind) => sessionKinds.has(kind)) ? sessionsOf(store) : undefined
  if (before === undefined || before.size === 0) return commit()
  let after = before
  await store.check((draft) => {
    change.apply(draft)
    after = sessionsOf(draft)
  })
  const requests = [...before]
    .filter(
      ([key, { gateway }]) => !after.has(key) && store.get('hostAlive', gateway) !== undefined,
    )
    .map(([, session]): Request => ({ id: randomUUID(), host, ...session }))
  if (requests.length === 0) return commit()
  try {
    await store.transact((draft) => {
      for (const request of requests) draft.put('bgpDrain', request)
    })
    const isConfirmed = ({ id }: Request) => store.get('bgpDrain', confirmationId(id)) !== undefined
    const { signal, clock } = scope
    await until(store, () => requests.every(isConfirmed), {
      withinMs: limits.confirmMs,
      signal,
      clock,
    })
    return await commit()
  } finally {
    const removal = store.transact((draft) => {
      for (const { id } of requests) draft.delete('bgpDrain', id)
    })
    await removal.catch((error) =>
      scope.warn(`cannot delete the requests to drain BGP sessions: ${errorMessage(error)}`),
    )
  }
}

/** Returns all sessions. A key contains the settings whose change ends a session. */
function sessionsOf(reader: Reader): ReadonlyMap<string, Pick<Request, 'gateway' | 'peer'>> {
  return new Map(
    placePorts(reader).flatMap(({ host, router, port }) =>
      port.peers.map(({ id, address, asn, password }) => {
        const own = port.addresses.filter((cidr) => isWithin(address, cidr))
        const key = [
          host,
          router.asn,
          port.id,
          port.interface,
          port.mac,
          own,
          address,
          asn,
          password,
        ]
        return [JSON.stringify(key), { gateway: host, peer: id }] as const
      }),
    ),
  )
}

function confirmationId(request: string): string {
  return `${request}-confirmed`
}

interface DrainProgress {
  readonly peer: string
  readonly seenMs: number
  stage: DrainStage
  /** The time at which the daemon got the stage, or undefined before that. */
  appliedMs: number | undefined
}

/** The requests that this host carries out as a gateway. */
export class Drains {
  readonly #store: Store
  readonly #host: string
  readonly #progress = new Map<string, DrainProgress>()
  #stages: ReadonlyMap<string, DrainStage> = new Map()

  constructor(store: Store, host: string) {
    this.#store = store
    this.#host = host
  }

  /** The stage of each peer that is being drained, by the id of the peer. */
  get stages(): ReadonlyMap<string, DrainStage> {
    return this.#stages
  }

  /** Advances the requests. Returns whether the daemons must get new stages, followed by a call of `applied`. */
  advance(nowMs: number, isEstablished: (peer: string) => boolean): boolean {
    const requests = this.#store
      .list('bgpDrain')
      .filter((drain) => drain.gateway === this.#host && !drain.confirms)
    if (requests.length + this.#progress.size === 0) return false
    for (const id of this.#progress.keys())
      if (this.#store.get('bgpDrain', id) === undefined) this.#progress.delete(id)
    const stages = new Map<string, DrainStage>()
    for (const { id, peer } of requests) {
      const first = isEstablished(peer) ? 'draining' : 'closed'
      const current: DrainProgress = this.#progress.get(id) ?? {
        peer,
        seenMs: nowMs,
        stage: first,
        appliedMs: undefined,
      }
      this.#progress.set(id, current)
      if (current.stage === 'draining' && nowMs - (current.appliedMs ?? nowMs) >= limits.drainingMs)
        Object.assign(current, { stage: 'closed', appliedMs: undefined })
      if (nowMs - current.seenMs < limits.requestMs && stages.get(peer) !== 'closed')
        stages.set(peer, current.stage)
    }
    const hasChanged = String([...stages]) !== String([...this.#stages])
    this.#stages = stages
    return (
      hasChanged || [...this.#progress.values()].some(({ appliedMs }) => appliedMs === undefined)
    )
  }

  /** Starts the duration of the stages that the daemons have got. */
  applied(nowMs: number): void {
    for (const progress of this.#progress.values()) progress.appliedMs ??= nowMs
  }

  /** Confirms the finished requests, and deletes the confirmations of deleted requests. @throws StoreError */
  async confirm(nowMs: number): Promise<void> {
    const store = this.#store
    const host = this.#host
    const finished = [...this.#progress].filter(
      ([id, { stage, appliedMs = nowMs }]) =>
        stage === 'closed' &&
        nowMs - appliedMs >= limits.closedMs &&
        store.get('bgpDrain', confirmationId(id)) === undefined,
    )
    const obsolete = store
      .list('bgpDrain')
      .filter(
        (drain) =>
          drain.host === host &&
          drain.confirms !== undefined &&
          !this.#progress.has(drain.confirms),
      )
    if (finished.length + obsolete.length === 0) return
    await store.transact((draft) => {
      for (const { id } of obsolete) draft.delete('bgpDrain', id)
      for (const [id, { peer }] of finished)
        draft.put('bgpDrain', { id: confirmationId(id), host, gateway: host, peer, confirms: id })
    })
  }
}
