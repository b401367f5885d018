/**
 * The host ports of published VIPs. The gateway forwards such a port only while this agent holds its socket, so a VIP
 * never diverts the traffic of a process or a container. dockerd itself reserves the ports of Swarm services.
 *
 * An owner that restarts releases its port for a moment, and at boot it may start after the agent. A VIP therefore
 * waits before it takes a port that another has used, and a file records which ports it has held or waited for.
 */
import { uptime } from 'node:os'
import { join } from 'node:path'
import { displayName, type Names } from '../names/names.ts'
import type { Problem } from '../problems/index.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import { KeyedMutex } from '../runtime/mutex.ts'
import type { Scope } from '../runtime/scope.ts'
import { StateFile } from '../runtime/state-file.ts'
import { isOfSwarm } from '../topology/generated.ts'
import type { PortMapping, Vip } from '../topology/model.ts'
import { everyIpv4 } from '../topology/published.ts'
import { publisherMark } from '../topology/references.ts'
import { marked, referrers } from '../topology/referrers.ts'
import type { Store } from '../topology/store/store.ts'
import { describeVip, listVipPorts, type VipPort, vipPortKey } from '../topology/vip-port.ts'
import { RecentCalls } from './context.ts'
import { HostPorts } from './host-ports.ts'
import { collides } from './model/endpoint/endpoint.ts'
import { nameProcess, readListeners, unknownProcess } from './port-owner.ts'

/** The bounds of the reservations, and the periods of the wait for a port. */
export const limits = {
  sockets: 4_096,
  /** How long a port must have been free. */
  freeMs: 30_000,
  /** The time after a boot during which a VIP takes no new port. */
  bootMs: 120_000,
  pollMs: 5_000,
} as const

/** The dependencies of the ports. */
export interface VipPortsDependencies {
  readonly store: Store
  readonly hostId: string
  readonly stateDir: string
  /** Overrides the time since the boot in tests. */
  readonly uptimeMs?: number
}

/** Docker's names for the owners of ports. */
export interface PortOwners {
  readonly names: Names
  readonly containers:
    | readonly { readonly name: string; readonly hostPorts?: readonly string[] }[]
    | undefined
}

type HostPort = Pick<VipPort, 'protocol' | 'hostPort'>

interface Wait {
  untilMs: number
  /** Undefined while the port is free. */
  owner?: string | undefined
  /** The inode of the owner's socket, with the name of its process. */
  socket?: { readonly inode: string; readonly process: string } | undefined
}

/** The ports that this host holds for VIPs, or waits for. */
export class VipPorts {
  /** Set when the driver has started, which is after the gateway's first pass. */
  docker: PortOwners = { names: new Map(), containers: undefined }
  readonly #scope: Scope
  readonly #dependencies: VipPortsDependencies
  readonly #sockets: HostPorts
  readonly #mutex = new KeyedMutex()
  readonly #file: StateFile
  readonly #poll: Loop
  readonly #bootEndMs: number
  /** The ports that a request on this host has just found free. They need no wait. */
  readonly #requested: RecentCalls
  /** The ports that this host should have, by key. */
  #wanted: ReadonlyMap<string, VipPort> = new Map()
  #ofSwarm: ReadonlyMap<string, VipPort> = new Map()
  /** By `PORT/PROTOCOL`. */
  readonly #held = new Map<string, VipPort>()
  readonly #waits = new Map<string, Wait>()
  /** The keys that the previous agent has held. */
  readonly #inherited = new Set<string>()
  #saved = ''

  constructor(scope: Scope, dependencies: VipPortsDependencies) {
    const { store, stateDir, uptimeMs = uptime() * 1_000 } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#sockets = scope.own(new HostPorts(Infinity, (client) => client.destroy()))
    this.#bootEndMs = scope.clock.now() + limits.bootMs - uptimeMs
    this.#requested = new RecentCalls(() => scope.clock.now())
    this.#file = StateFile.ofText(scope, {
      name: 'vip-ports-file',
      what: 'the host ports of VIPs',
      file: join(stateDir, 'vip-ports'),
      isDurable: true,
      load: (text = '') => this.#load(text),
      content: () => this.#saved || undefined,
    })
    this.#poll = scope.loop({ name: 'vip-port-owners', pass: () => this.#watch() })
    // The port's next user may bind it as soon as the commit's caller has a response.
    scope.watch({
      name: 'vip-port-release',
      source: store,
      handle: ({ changes }) => {
        if (changes.some(({ kind }) => ['vip', 'loadBalancer', 'uplink'].includes(kind)))
          this.#read()
      },
      resync: () => this.#read(),
    })
    scope.addProblems('the ports of VIPs', () => this.#problems())
    this.#read()
  }

  /** Returns whether the host must not forward a port. `id` is that of any VIP or endpoint. */
  isInactive(id: string, protocol: string, hostPort: number): boolean {
    const key = vipPortKey(id, protocol, hostPort)
    return this.#wanted.has(key) && this.#held.get(`${hostPort}/${protocol}`)?.key !== key
  }

  /** Returns a phrase for the VIP that holds a port which a container requests. */
  holderOf(mapping: PortMapping): string | undefined {
    const held = this.#held.get(nameOf(mapping))
    const isHeld = held !== undefined && collides(mappingOf(held), mapping)
    return isHeld ? describeVip(this.#dependencies.store, held.vip) : undefined
  }

  /**
   * Returns a phrase for the container or process that has a port, or undefined if it is free or held for a VIP. The
   * caller is about to publish the port, so a VIP gets a free one without a wait.
   */
  async ownerOf(protocol: Vip['protocol'], hostPort: number): Promise<string | undefined> {
    const port = { protocol, hostPort }
    const container = this.#containerOn(port)
    if (container !== undefined) return container
    const failure = await this.#mutex.take('', async () => {
      if (this.#held.has(nameOf(port))) return undefined
      const failure = await this.#sockets.reserve(mappingOf(port))
      this.#sockets.release(mappingOf(port))
      return failure
    })
    if (failure === undefined) return void this.#requested.touch(nameOf(port))
    const inode = (await readListeners(protocol)).get(hostPort)
    const process = inode === undefined ? ownerFor(failure) : await nameProcess(inode)
    return this.#bridgedOn(port) ?? process
  }

  /** Takes the ports that are due. Returns the routers of the ports that have become active or inactive. */
  update(): Promise<readonly string[]> {
    return this.#mutex.take('', async () => {
      const changed: string[] = []
      for (const port of this.#wanted.values())
        if (await this.#settle(port)) changed.push(port.router)
      this.#save()
      return changed
    })
  }

  /** Returns whether the port has changed its state. */
  async #settle(port: VipPort): Promise<boolean> {
    const { key } = port
    const name = nameOf(port)
    const nowMs = this.#scope.clock.now()
    const wasHeld = this.#held.get(name)?.key === key
    const stored = this.#storedOwner(port)
    if (stored !== undefined) {
      if (wasHeld) this.#release(port)
      this.#wait(key, nowMs + limits.freeMs, stored)
      return wasHeld
    }
    if (wasHeld) return false
    const dueMs = this.#waits.get(key)?.untilMs ?? (this.#inherited.has(key) ? 0 : this.#bootEndMs)
    if (nowMs < dueMs && !this.#requested.has(name)) {
      if (!this.#waits.has(key)) this.#wait(key, dueMs, undefined)
      return false
    }
    const isFull = this.#held.size >= limits.sockets
    const failure = isFull
      ? `VIPs have the maximum of ${limits.sockets} ports`
      : await this.#sockets.reserve(mappingOf(port))
    if (failure !== undefined) {
      this.#wait(key, nowMs + limits.freeMs, this.#waits.get(key)?.owner ?? ownerFor(failure))
      return false
    }
    this.#waits.delete(key)
    this.#held.set(name, port)
    if (!this.#wanted.has(key)) this.#release(port)
    return true
  }

  #wait(key: string, untilMs: number, owner: string | undefined): void {
    const known = this.#waits.get(key)
    if (known === undefined) this.#poll.within(0)
    const wait = known ?? { untilMs }
    this.#waits.set(key, Object.assign(wait, { untilMs: Math.max(untilMs, wait.untilMs), owner }))
  }

  #release(port: HostPort): void {
    this.#held.delete(nameOf(port))
    this.#sockets.release(mappingOf(port))
  }

  #read(): void {
    const { store, hostId } = this.#dependencies
    const all = listVipPorts(store).filter(({ router }) =>
      referrers(store, 'uplink', 'router', router).some(({ host }) => host === hostId),
    )
    const of = (isSwarm: boolean) => all.filter(({ vip }) => isOfSwarm(vip.id) === isSwarm)
    this.#wanted = new Map(of(false).map((port) => [port.key, port]))
    this.#ofSwarm = new Map(of(true).map((port) => [nameOf(port), port]))
    for (const port of this.#held.values()) if (!this.#wanted.has(port.key)) this.#release(port)
    for (const keys of [this.#waits, this.#inherited])
      for (const key of keys.keys()) if (!this.#wanted.has(key)) keys.delete(key)
  }

  /** Finds the owners of the awaited ports. Binding a port as a test could make an owner's restart fail. */
  async #watch(): Promise<number> {
    if (this.#waits.size === 0) return idle
    const listeners = { tcp: await readListeners('tcp'), udp: await readListeners('udp') }
    for (const [key, wait] of this.#waits) {
      const port = this.#wanted.get(key)
      if (port === undefined || this.#storedOwner(port) !== undefined) continue
      const inode = listeners[port.protocol].get(port.hostPort)
      if (inode === undefined) {
        wait.owner = undefined
        continue
      }
      wait.untilMs = Math.max(wait.untilMs, this.#scope.clock.now() + limits.freeMs)
      if (wait.socket?.inode !== inode) wait.socket = { inode, process: await nameProcess(inode) }
      wait.owner = this.#bridgedOn(port) ?? wait.socket.process
    }
    return limits.pollMs
  }

  /** Returns an owner that may have no socket, such as a container whose ports the driver has yet to reserve. */
  #storedOwner(port: VipPort): string | undefined {
    const other = this.#ofSwarm.get(nameOf(port)) ?? this.#held.get(nameOf(port))
    const isOther = other !== undefined && other.key !== port.key
    return isOther ? describeVip(this.#dependencies.store, other.vip) : this.#containerOn(port)
  }

  #containerOn(port: HostPort): string | undefined {
    const { store, hostId } = this.#dependencies
    const endpoint = marked(store, 'endpoint', publisherMark(hostId, port.hostPort)).find(
      ({ publications }) => publications.some((mapping) => collides(mapping, mappingOf(port))),
    )
    return endpoint && `container ${displayName(endpoint.id, this.docker.names)}`
  }

  #bridgedOn(port: HostPort): string | undefined {
    const found = this.docker.containers?.find(({ hostPorts }) => hostPorts?.includes(nameOf(port)))
    return found && `container ${found.name}`
  }

  #load(text: string): void {
    const untilMs = Math.max(this.#scope.clock.now() + limits.freeMs, this.#bootEndMs)
    for (const [, state, key = ''] of text.matchAll(/^(held|waiting) (.+)$/gm))
      if (state === 'held') this.#inherited.add(key)
      else this.#waits.set(key, { untilMs })
    this.#saved = text
  }

  #save(): void {
    const held = [...this.#held.values()].map(({ key }) => `held ${key}\n`)
    const text = [...held, ...[...this.#waits.keys()].map((key) => `waiting ${key}\n`)].join('')
    if (text === this.#saved) return
    this.#saved = text
    this.#file.saveWithin(0)
  }

  #problems(): readonly Problem[] {
    return [...this.#waits].flatMap(([key, { owner }]): Problem[] => {
      const port = this.#wanted.get(key)
      if (port === undefined) return []
      const vip = describeVip(this.#dependencies.store, port.vip)
      return [{ code: 'vip-port-taken', vip, port: nameOf(port), ...(owner && { owner }) }]
    })
  }
}

function nameOf({ protocol, hostPort }: Pick<PortMapping, 'protocol' | 'hostPort'>): string {
  return `${hostPort}/${protocol}`
}

function mappingOf({ protocol, hostPort }: HostPort): PortMapping {
  return { protocol, hostAddress: everyIpv4, hostPort, port: hostPort }
}

function ownerFor(failure: string): string {
  return failure.endsWith('in use') ? unknownProcess : `the system (${failure})`
}
