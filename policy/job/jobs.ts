/**
 * The life of the jobs of `midonet run`. A job lasts as long as its command listens on the job's socket. The kernel
 * closes that socket however the command ends, and it stays open while the agent restarts. The label of the job's
 * network is its only record, so the next agent finds it also after a reboot.
 */

import { once } from 'node:events'
import { readdirSync, rmSync, statSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { LRUCache } from 'lru-cache'
import pMap from 'p-map'
import { ApiError } from '../../api/error.ts'
import type { JobEvent } from '../../api/job.ts'
import type { DockerMirror } from '../../driver/engine/mirror.ts'
import {
  jobIdPattern,
  jobLabel,
  jobNetworkName,
  jobOfNetwork,
  jobServiceLabel,
} from '../../names/job.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import type { Loop } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { errorMessage, hasCode, reportedElsewhere } from '../../values/error.ts'
import { chooseSubnet, jobRanges } from './subnet.ts'

/** The limits of jobs. */
export const limits = {
  /** The number of networks that are created or removed at a time. Docker would time out on a long queue. */
  concurrency: 4,
  retryMs: 2_000,
  /** The interval of the checks for sockets without a job, whose commands were killed before their first request. */
  strayMs: 10_000,
  /** The age from which such a socket is checked. A newer one may not be listening yet. */
  listenMs: 5_000,
  /** The number of removed jobs for which Docker's client may still create a container. */
  removed: 512,
} as const

/** The network that a job needs. */
export interface NetworkPlan {
  readonly name: string
  /** The address blocks that the job must reach, and that its subnet must therefore avoid. */
  readonly needed: readonly string[]
  readonly optionsFor: (subnet: string) => Readonly<Record<string, string>>
}

/** The id and the subnet of a job's network. */
export type CreatedNetwork = Readonly<Record<'network' | 'subnet', string>>

/** The dependencies of the jobs. */
export interface JobsDependencies {
  readonly docker: Pick<DockerMirror, 'client' | 'networks' | 'updates' | 'events' | 'isOwnNetwork'>
  readonly driver: string
  /** The directory of the commands' sockets. */
  readonly folder: string
  /** Returns the address blocks that the host and its networks use. */
  readonly takenBlocks: () => readonly string[]
}

/** The jobs of one host. */
export class Jobs {
  readonly #scope: Scope
  readonly #dependencies: JobsDependencies
  /** The connections to the commands that are known to run. */
  readonly #held = new Map<string, Socket>()
  /** The jobs whose commands may have ended. */
  readonly #unchecked = new Set<string>()
  /** The subnets of the networks that are being created. */
  readonly #reserved = new Set<string>()
  /** The jobs whose own containers have exited. */
  readonly #exited = new Set<string>()
  readonly #removed = new LRUCache<string, true>({ max: limits.removed })
  readonly #locks = new KeyedMutex()
  readonly #lanes = new KeyedMutex()
  readonly #findings: Findings
  readonly #loop: Loop
  #requests = 0
  #created = 0

  constructor(scope: Scope, dependencies: JobsDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    this.#loop = scope.loop({
      name: 'job-cleanup',
      triggers: [
        onEvent(
          dependencies.docker.updates,
          (update) => update === 'networks' && this.#findListed(),
        ),
      ],
      pass: () => this.#pass(),
    })
    scope.watch({
      name: 'job-exits',
      source: dependencies.docker.events,
      handle: ({ action, attributes }) => {
        const id = attributes?.[jobLabel] ?? ''
        if (action === 'die' && !attributes?.[jobServiceLabel] && this.#held.has(id))
          this.#exited.add(id)
        // The order of these two events depends on the version of Docker.
        if (action === 'die') this.#removeEarly(id)
        else if (action === 'disconnect')
          this.#removeEarly(jobOfNetwork(attributes?.name ?? '') ?? '')
        // Docker's client outlives a command that is killed.
        else if (action === 'create' && this.#removed.has(id)) this.#check(id)
      },
      resync: () => this.#loop.within(0),
    })
    scope.onClose(() => {
      for (const socket of this.#held.values()) socket.destroy()
    })
    this.#findListed()
  }

  /** Creates a job's network. @throws ApiError, DockerError */
  start(id: string, plan: NetworkPlan): Promise<CreatedNetwork> {
    return this.#locks.take(id, async () => {
      if (!this.#held.has(id) && !(await this.#hold(id))) {
        // The command may have been killed, and have left its socket.
        this.#check(id)
        throw new ApiError(
          'PRECONDITION_FAILED',
          `the agent cannot see the command's socket in ${this.#dependencies.folder}; ` +
            "run the command on the agent's host, or share that whole directory with it",
        )
      }
      return this.#inTurn(() => this.#create(id, plan))
    })
  }

  /** Sends an event to a job's command. The lines of its report bound their number. */
  notify(id: string, event: JobEvent): void {
    this.#held.get(id)?.write(`${JSON.stringify(event)}\n`)
  }

  /** Removes a job's container and network. After a failure, the end of its command causes further attempts. */
  async end(id: string): Promise<void> {
    await this.#locks.take(id, () => this.#remove(id))
  }

  /** Removes a job's network while Docker removes its container. `end` repeats that, and reports a failure. */
  #removeEarly(id: string): void {
    if (!this.#exited.has(id)) return
    const { client } = this.#dependencies.docker
    this.#locks
      .take(id, () => this.#inTurn(() => client.removeJobNetwork(id)))
      .catch(reportedElsewhere)
  }

  #inTurn<Result>(request: () => Promise<Result>): Promise<Result> {
    return this.#lanes.take(String(this.#requests++ % limits.concurrency), request)
  }

  async #create(id: string, { name, needed, optionsFor }: NetworkPlan): Promise<CreatedNetwork> {
    const { docker, driver, takenBlocks } = this.#dependencies
    const refused: string[] = []
    const turn = this.#created++
    for (;;) {
      const subnet = chooseSubnet(
        [...takenBlocks(), ...this.#reserved, ...needed, ...refused],
        turn,
      )
      if (subnet === undefined)
        throw new ApiError(
          'BUSY',
          `no subnet for the job is free in ${jobRanges.join(', ')}; end other jobs, or allow narrower subnets`,
        )
      this.#reserved.add(subnet)
      try {
        const options = optionsFor(subnet)
        const network = await docker.client.createJobNetwork({ id, name, driver, subnet, options })
        return { network, subnet }
      } catch (error) {
        // A network of another driver can use the range without a route on the host.
        if (!/pool overlaps/i.test(errorMessage(error))) throw error
        refused.push(subnet.replace(/\/\d+$/, '/24'))
      } finally {
        this.#reserved.delete(subnet)
      }
    }
  }

  /** Notes the listed networks of jobs whose commands are unknown. Returns whether there are any. */
  #findListed(): boolean {
    const { docker } = this.#dependencies
    for (const { id, job } of docker.networks)
      if (job !== undefined && !this.#held.has(job) && docker.isOwnNetwork(id))
        this.#unchecked.add(job)
    return this.#unchecked.size > 0
  }

  /** Connects to a job's command. Returns false only if the command has certainly ended. */
  async #hold(id: string): Promise<boolean> {
    const socket = connect(join(this.#dependencies.folder, id))
    try {
      await once(socket, 'connect')
    } catch (error) {
      if (hasCode(error, 'ENOENT', 'ECONNREFUSED')) return false
      throw error
    }
    socket.on('error', () => socket.destroy()).resume()
    if (this.#scope.signal.aborted) socket.destroy()
    this.#held.set(id, socket)
    socket.on('close', () => {
      if (this.#held.get(id) !== socket) return
      this.#held.delete(id)
      this.#check(id)
    })
    return true
  }

  #check(id: string): void {
    this.#unchecked.add(id)
    this.#loop.within(0)
  }

  async #remove(id: string): Promise<boolean> {
    const { docker, folder } = this.#dependencies
    // Only the network would lead the next agent to the socket.
    rmSync(join(folder, id), { force: true })
    this.#removed.set(id, true)
    const hasExisted = await this.#inTurn(() => docker.client.removeJob(id))
    this.#held.get(id)?.destroy()
    this.#held.delete(id)
    this.#exited.delete(id)
    return hasExisted
  }

  async #pass(): Promise<number> {
    const ids = new Set([...this.#unchecked, ...this.#straySockets()])
    this.#unchecked.clear()
    const problems: Problem[] = []
    await pMap(
      [...ids],
      async (id) => {
        const network = jobNetworkName(id)
        try {
          await this.#locks.take(id, async () => {
            if (this.#held.has(id) || (await this.#hold(id))) return
            if (await this.#remove(id))
              this.#scope.health.recordRepair(
                `the job ${network} was removed, because its command has ended`,
              )
          })
        } catch (error) {
          this.#unchecked.add(id)
          problems.push({ code: 'job-cleanup-failed', network, reason: errorMessage(error) })
        }
      },
      { concurrency: limits.concurrency },
    )
    this.#findings.set(problems)
    return problems.length > 0 ? limits.retryMs : limits.strayMs
  }

  #straySockets(): readonly string[] {
    const { folder } = this.#dependencies
    const timeOf = (path: string) => statSync(path, { throwIfNoEntry: false })?.mtimeMs
    const isOld = (id: string) =>
      (timeOf(join(folder, id)) ?? Date.now()) < Date.now() - limits.listenMs
    const names = timeOf(folder) === undefined ? [] : readdirSync(folder)
    return names.filter((id) => jobIdPattern.test(id) && !this.#held.has(id) && isOld(id))
  }
}
