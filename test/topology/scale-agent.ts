/**
 * The parts of an agent that write to the store, on a simulated host: the driver's calls, the gateway's plan, the
 * active state of ports and the names of containers. The kernel and the forwarder take no time.
 */

import { LearnedStateWriter } from '../../core/worker/learned-state.ts'
import { writeNames } from '../../driver/dns/registry.ts'
import type { CallContext } from '../../driver/plugin/call.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { affectedRouters } from '../../gateway/uplink/affected.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import { Scope } from '../../runtime/scope.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { contextOn } from '../driver/agent.ts'
import { CallError, type PlayedContainer } from '../driver/docker-calls.ts'

const calls = { ...networkCalls, ...ipamCalls }

/** The writers of one host. */
export class ModelAgent {
  readonly context: CallContext
  readonly #scope = new Scope()
  readonly #writer: LearnedStateWriter
  #planned: Promise<void> = Promise.resolve()

  constructor(store: Store, host: string) {
    this.context = { ...contextOn(store, host), settled: () => this.#planned }
    this.#writer = new LearnedStateWriter(this.#scope, store, host)
    store.watch(({ changes }) => {
      for (const change of changes) this.#activate(change)
      const routers = affectedRouters(store, host, changes)
      if (routers.size > 0) this.#plan(routers)
    })
  }

  /** Handles a driver call. */
  async call(name: string, body: object): Promise<object> {
    const handler = calls[name]
    if (handler === undefined) throw new CallError(`there is no call ${name}`)
    return handler(this.context, body)
  }

  /** Publishes the name of a container, as the agent does when Docker lists it. */
  name({ id, network }: PlayedContainer): Promise<void> {
    const name = `c-${id.slice(0, 12)}`
    const networks = [
      { id: network.id, name: network.prefix, endpoint: id, names: [name], options: {} },
    ]
    const endpoints = [{ id, network: network.id, networkName: network.prefix, addresses: [] }]
    const names = new Map([[network.id, network.prefix]])
    return writeNames(
      this.context,
      names,
      [{ networks, service: undefined }],
      [{ id, name, labels: {}, image: '', endpoints }],
    )
  }

  /** Resolves when the uplinks in the store match the networks. */
  get planned(): Promise<void> {
    return this.#planned
  }

  close(): void {
    void this.#scope.close()
  }

  #activate({ kind, id, value, before }: Change): void {
    const { host } = this.context
    if (kind === 'binding' && (value ?? before)?.host === host)
      this.#writer.add([{ kind: 'portActive', id, value: value && { id, host } }])
  }

  #plan(routers: ReadonlySet<string>): void {
    const { store, host } = this.context
    const work = async () => {
      if (needsPlan(store, host, undefined, routers))
        await store.transact((draft) => planUplinks(draft, host, [], undefined, routers))
    }
    this.#planned = this.#planned.then(work, work)
    // A failure reaches the calls that wait for the plan.
    this.#planned.catch(() => {})
  }
}
