/**
 * The write-back after a restore of etcd. Containers do not return to the time of the backup, so the hosts add them
 * to the restored topology from their replicas:
 *
 *   list the hosts ─▶ repeat removals ─▶ other hosts' objects ─▶ own objects ─▶ confirm ─▶ follow etcd again
 *
 * The agent keeps its replica until the end, so forwarding never sees the restored topology without the running
 * containers, and an interrupted write-back starts again. A host writes the objects of another host only until that
 * host has confirmed its own, or the wait has ended (topology/recovery.ts). This covers hosts whose agent is stopped.
 */
import createDebug from 'debug'
import {
  cleanUpSteps,
  type Step,
  type WriteBackPlan,
  writeBackSteps,
  writeShares,
} from '../../backup/write-back.ts'
import type { Links } from '../../datapath/link.ts'
import type { Problem } from '../../problems/index.ts'
import { escapeControls } from '../../text/escape.ts'
import { StoreError } from '../../topology/error.ts'
import {
  awaitedHosts,
  confirmHost,
  generationOf,
  isUnconfirmed,
  recoveryOf,
} from '../../topology/recovery.ts'
import { referrers } from '../../topology/referrers.ts'
import { recoveryId } from '../../topology/schema/host.ts'
import type { WriteBack } from '../../topology/store/etcd/store.ts'
import { limits as queueLimits } from '../../topology/store/queue.ts'
import type { Draft, Reader, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { removeHost } from './removal.ts'

const log = createDebug('midonet:host')

/** All hosts write at the same time, so their transactions conflict often. */
const patience = { waitMs: 30_000 } as const

const failuresShown = 20

interface Failure {
  readonly step: Step
  readonly reason: string
}

/** The write-back of one host. */
export class HostWriteBack implements WriteBack {
  readonly #host: string
  readonly #links: Pick<Links, 'find'>
  /** The endpoints of the last write-back that the store has not accepted. */
  #lost: readonly { readonly link: string; readonly problem: Problem }[] = []

  constructor(host: string, links: Pick<Links, 'find'>) {
    this.#host = host
    this.#links = links
  }

  /** The containers that are still running without an endpoint. */
  get problems(): readonly Problem[] {
    this.#lost = this.#lost.filter(({ link }) => this.#links.find(link) !== undefined)
    return this.#lost.map(({ problem }) => problem)
  }

  isNeeded(replica: Reader, snapshot: Reader, hasChanged: boolean): boolean {
    const host = this.#host
    if (replica.get('host', host) === undefined) return false
    if (snapshot.get('removedHost', host) !== undefined) return false
    if (generationOf(snapshot) > generationOf(replica)) return true
    // Only a host deletes its endpoints. This reveals a restore even if etcd has compacted the history since.
    const isLost = referrers(replica, 'endpoint', 'host', host).some(
      ({ id, interface: link = '' }) =>
        snapshot.get('endpoint', id) === undefined &&
        this.#links.find(link)?.peerElsewhere === true,
    )
    return hasChanged || isLost
  }

  async run(replica: Reader, store: Store): Promise<void> {
    const host = this.#host
    const isOutdated = (reader: Reader, id: string | undefined) =>
      id === undefined || id === host || isUnconfirmed(reader, id)
    await store.transact((draft) => beginRecovery(draft, replica, host), patience)
    await repeatRemovals(store, replica)
    if (store.get('removedHost', host) !== undefined) return
    for (const other of awaitedHosts(store))
      if (other !== host && replica.get('host', other) !== undefined)
        await writeOnBehalf(store, { replica, host: other, isOutdated })

    const plan = { replica, host, isOutdated }
    const hasLink = (name: string) => this.#links.find(name) !== undefined
    const steps = [...cleanUpSteps(plan, store, hasLink), ...writeBackSteps(plan)]
    const failures = await runSteps(store, steps)
    const failed = new Set(failures.map(({ step }) => step))
    const confirm = (draft: Draft) => {
      // After the wait, other hosts may have taken the ports.
      if (awaitedHosts(draft).length > 0) writeShares(draft, plan)
      confirmHost(draft, host)
    }
    // A host with an older replica may have overwritten some objects in the meantime. Usually nothing changes.
    await store
      .transact((draft) => {
        for (const step of steps) if (!failed.has(step)) step.run(draft)
        confirm(draft)
      }, patience)
      .catch((error) => (isStoreFailure(error) ? Promise.reject(error) : store.transact(confirm)))
    this.#report(replica, failures)
  }

  #report(replica: Reader, failures: readonly Failure[]): void {
    const reasons = new Map(failures.map(({ step, reason }) => [`${step.kind} ${step.id}`, reason]))
    const endpoints = referrers(replica, 'endpoint', 'host', this.#host)
    this.#lost = endpoints.flatMap(({ id, network, interface: link = '' }) => {
      const own = reasons.get(`endpoint ${id}`)
      if (own === undefined) return []
      const container = replica.get('dockerName', id)?.names[0] ?? id.slice(0, 12)
      const reason = reasons.get(`network ${network}`) ?? own
      return [{ link, problem: { code: 'write-back-failed', container, reason } as const }]
    })
    const count = `${endpoints.length - this.#lost.length} of ${endpoints.length}`
    console.error(`midonet: the store was restored; it has ${count} endpoints of this host again`)
    // A lost endpoint is a problem. The other objects have no other report.
    const others = [...reasons].filter(([name]) => !name.startsWith('endpoint '))
    for (const [name, reason] of others.slice(0, failuresShown))
      console.error(`midonet: warning: cannot write ${name} back: ${escapeControls(reason)}`)
  }
}

/** Lists the hosts that must write back, unless another host has already done so for this restore. */
function beginRecovery(draft: Draft, replica: Reader, own: string): void {
  if (generationOf(draft) > generationOf(replica)) return
  const idsOf = (reader: Reader) => reader.list('host').map(({ id }) => id)
  // A host that was moved to another cluster must not bring the hosts of its former cluster along.
  const isSameCluster = idsOf(replica).some((id) => draft.get('host', id) !== undefined)
  const hosts = new Set([own, ...idsOf(draft), ...(isSameCluster ? idsOf(replica) : [])])
  draft.put('recovery', {
    id: recoveryId,
    generation: generationOf(replica) + 1,
    unconfirmed: [...hosts].sort(),
    isWaiting: true,
  })
}

/** Removes the hosts again that were removed after the backup. */
async function repeatRemovals(store: Store, replica: Reader): Promise<void> {
  for (const removed of replica.list('removedHost')) {
    const { value: isRemoved } = await store.transact((draft) => {
      if (recoveryOf(draft)?.isWaiting !== true) return false
      const isPresent = draft.get('host', removed.id) !== undefined
      if (isPresent && !isUnconfirmed(draft, removed.id)) return false
      draft.put('removedHost', removed)
      return isPresent
    }, patience)
    if (isRemoved) await removeHost(store, removed.id)
  }
}

/** Writes another host's objects. That host reports the objects that fail when it writes them itself. */
async function writeOnBehalf(store: Store, plan: WriteBackPlan): Promise<void> {
  const shares: Step = { kind: 'natShare', id: plan.host, run: (draft) => writeShares(draft, plan) }
  const guarded = [...writeBackSteps(plan), shares].map(
    (step): Step => ({
      ...step,
      run: (draft) => {
        if (awaitedHosts(draft).includes(plan.host)) step.run(draft)
      },
    }),
  )
  await runSteps(store, guarded)
}

/** Runs steps in order, many in each commit, and returns those that the topology rejects. @throws StoreError */
async function runSteps(store: Store, steps: readonly Step[]): Promise<readonly Failure[]> {
  const failures: Failure[] = []
  for (let at = 0; at < steps.length; at += queueLimits.group) {
    // A step that waits longer than the others could be overtaken, so any failure of the store ends the attempt.
    const running = steps.slice(at, at + queueLimits.group).map((step) =>
      store.transact(step.run).catch((error) => {
        if (isStoreFailure(error)) throw error
        log('cannot write %s %s back: %s', step.kind, step.id, errorMessage(error))
        failures.push({ step, reason: errorMessage(error).replace(/^midonet: /, '') })
      }),
    )
    await Promise.all(running)
  }
  return failures
}

/** Returns whether an error concerns the store, so that a later attempt may succeed. */
function isStoreFailure(error: unknown): boolean {
  return error instanceof StoreError && error.code !== 'TOO_LARGE'
}
