/** The vports: interfaces that are attached to the datapath, each with an upcall socket. */
import { DatapathError, type Sensor, type Vport } from '../datapath.ts'
import { SensorReader } from '../ebpf/sensor/reader.ts'
import { borrow, restore } from '../linux/interface-restore.ts'
import { monitorLinks } from '../linux/link-monitor.ts'
import { NetlinkError, NetlinkSocket } from '../linux/netlink.ts'
import { disableIpv6, raiseLink, routeProtocol } from '../linux/rtnetlink.ts'
import { close, interfaceIndex, interfaceName } from '../linux/syscall.ts'
import { openUpcallSocket, portIdOf, type Receiver } from './channel.ts'
import { removeEntries } from './ct/clean.ts'
import type { Module } from './module.ts'
import { vportInternal, vportNetdev, vportsMax } from './protocol.ts'
import { detachSensor, openSensorFilter, type SensorFilter } from './sensor.ts'

interface Port {
  readonly vport: Vport
  readonly type: number
  readonly ifindex: number
  readonly fd: number
}

/**
 * Removes the flows and connections of a version before 0.3.0, which had another sensor or none. The vports stay,
 * because the host would route the packets of a detached interface. Without flows, those wait for the agent.
 */
function discardState(module: Module): void {
  if (module.vports().length === 0) return
  module.removeFlows()
  removeEntries()
}

/** Attaches and detaches vports. */
export class VportTable {
  /** The datapath's netlink port id, from which those of the vports are derived. */
  readonly #ownId: number
  readonly #module: Module
  readonly #receiver: Receiver
  readonly #links = new NetlinkSocket(routeProtocol)
  readonly #monitor = monitorLinks({ linksOnly: true, isPolled: true })
  readonly #ports = new Map<number, Port>()
  /** The vport numbers by interface index. */
  readonly #numbers = new Map<number, number>()
  #list: readonly Vport[] | undefined
  /** Receives the upcalls that belong to no vport. While it is open, no other agent can start. */
  readonly #own: number
  readonly #filter: SensorFilter | undefined
  /** The vports to which the sensor could not be attached. */
  readonly #unsensed = new Set<number>()
  readonly sensor: Sensor | undefined

  /** @throws DatapathError `EBUSY` */
  constructor(name: string, module: Module, receiver: Receiver) {
    this.#ownId = portIdOf(name)
    this.#module = module
    this.#receiver = receiver
    this.#own = openUpcallSocket(this.#ownId)
    receiver.add(this.#own)
    disableIpv6(name)
    this.#filter = openSensorFilter(this.#links, name, () => discardState(module))
    this.sensor =
      this.#filter &&
      new SensorReader(this.#filter.maps, {
        vportOf: (index) => this.#numbers.get(index) ?? 0,
        indexOf: (vport) => this.#ports.get(vport)?.ifindex ?? 0,
        unsensed: this.#unsensed,
      })
    // Recirculated packets that the agent has generated have vport 0.
    module.directVport(0, this.#ownId)
    for (const { number, type, name: interfaceName, ifindex } of module.vports()) {
      const fd = this.#openSocket(number)
      module.directVport(number, this.#ownId | number)
      this.#remember({ vport: { number, name: interfaceName }, type, ifindex, fd })
      if (type === vportNetdev) this.#sense(number, ifindex)
    }
    this.#monitor.watch((events) => {
      for (const event of events)
        if (event.kind === 'lost') for (const index of this.#numbers.keys()) this.#compare(index)
        else if (event.kind === 'link' && event.before !== undefined)
          this.#compare(event.before.index)
    })
  }

  /** Attaches an interface. @throws DatapathError `ENODEV` */
  add(name: string): Vport {
    const index = this.#monitor.find(name)?.index
    if (index === undefined)
      throw new DatapathError('ENODEV', `interface ${name} does not exist: create it first`)
    const known = this.#ports.get(this.#numbers.get(index) ?? 0)
    if (known?.vport.name === name) return known.vport
    this.#borrow(index, name)
    disableIpv6(name)
    const port = this.#take(name, index)
    this.#remember(port)
    this.#sense(port.vport.number, index)
    this.#raise(index)
    return port.vport
  }

  /** Creates an internal interface, which is removed with its vport. @throws DatapathError `EEXIST` */
  addInternal(name: string): Vport {
    for (const { vport, ifindex } of this.#ports.values())
      if (vport.name === name && interfaceName(ifindex) === name) return vport
    if (interfaceIndex(name) >= 0)
      throw new DatapathError('EEXIST', `interface ${name} already exists: choose another name`)
    const port = this.#takeFree(name, this.#free(), vportInternal)
    this.#remember(port)
    disableIpv6(name)
    this.#raise(port.ifindex)
    return port.vport
  }

  remove(number: number): void {
    const port = this.#ports.get(number)
    if (port === undefined) return
    this.#forget(port)
    this.#module.removeVport(number)
    detachSensor(this.#links, port.ifindex)
    restore(this.#links, port.ifindex)
  }

  /** Returns the vports that still exist, as the same array until they change. */
  list(): readonly Vport[] {
    this.#monitor.deliver()
    this.#list ??= [...this.#ports.values()].map(({ vport }) => vport)
    return this.#list
  }

  /** Returns the number of socket overflows of each vport that has any. */
  overruns(): ReadonlyMap<number, number> {
    const { overrunsBySocket } = this.#receiver
    if (overrunsBySocket.size === 0) return new Map()
    return new Map(
      [...this.#ports].flatMap(([number, { fd }]) => {
        const count = overrunsBySocket.get(fd)
        return count === undefined ? [] : [[number, count] as const]
      }),
    )
  }

  /** Returns the netlink port id that receives a vport's upcalls. */
  portId(number: number): number {
    return this.#ports.has(number) ? this.#ownId | number : this.#ownId
  }

  /** Returns the index of a vport's interface, or 0 for an internal port. */
  wireOf(number: number): number {
    const port = this.#ports.get(number)
    return port?.type === vportNetdev ? port.ifindex : 0
  }

  close(): void {
    for (const { fd } of this.#ports.values()) close(fd)
    close(this.#own)
    this.#filter?.close()
    this.#monitor.close()
    this.#links.close()
  }

  #sense(number: number, index: number): void {
    if (this.#filter?.attach(index) === false) this.#unsensed.add(number)
  }

  #remember(port: Port): void {
    this.#ports.set(port.vport.number, port)
    this.#numbers.set(port.ifindex, port.vport.number)
    this.#list = undefined
  }

  #forget({ vport, ifindex, fd }: Port): void {
    this.#ports.delete(vport.number)
    this.#numbers.delete(ifindex)
    this.#unsensed.delete(vport.number)
    this.#list = undefined
    this.#receiver.overrunsBySocket.delete(fd)
    close(fd)
  }

  /** The kernel removes a vport together with its interface. */
  #compare(index: number): void {
    const port = this.#ports.get(this.#numbers.get(index) ?? 0)
    if (port !== undefined && this.#monitor.at(index) === undefined) this.#forget(port)
  }

  /** Uses the interface index as the vport number if it is small enough and free, or else any free number. */
  #take(name: string, index: number): Port {
    return this.#takeFree(name, [index, ...this.#free()], vportNetdev)
  }

  #takeFree(name: string, numbers: Iterable<number>, type: number): Port {
    let lastError: DatapathError | undefined
    for (const number of numbers) {
      if (number >= vportsMax || this.#ports.has(number)) continue
      const fd = this.#openSocket(number)
      try {
        const made = this.#module.createVport(name, number, this.#ownId | number, type)
        return { vport: { number: made.number, name }, type, ifindex: made.ifindex, fd }
      } catch (error) {
        close(fd)
        // A vport that another program created has this number.
        if (!(error instanceof DatapathError) || error.code !== 'EBUSY') throw error
        lastError = error
      }
    }
    throw lastError ?? new DatapathError('ENOSPC', `${name}: ${vportsMax} vports are in use`)
  }

  *#free(): Iterable<number> {
    let left = triesMax
    for (let number = vportsMax - 1; number > 0 && left > 0; number--)
      if (!this.#ports.has(number)) {
        left--
        yield number
      }
  }

  #openSocket(number: number): number {
    const fd = openUpcallSocket(this.#ownId | number)
    this.#receiver.add(fd)
    return fd
  }

  #borrow(index: number, name: string): void {
    try {
      borrow(this.#links, index, name, this.#filter !== undefined)
    } catch (error) {
      if (!(error instanceof NetlinkError)) throw error
      throw new DatapathError(error.code, error.message, { cause: error })
    }
  }

  #raise(index: number): void {
    try {
      raiseLink(this.#links, index)
    } catch (error) {
      if (!(error instanceof NetlinkError)) throw error
      throw new DatapathError(error.code, error.message, { cause: error })
    }
  }
}

/** Numbers tried from the top when an interface's index cannot be its vport's number. */
const triesMax = 4
