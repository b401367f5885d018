/** The vports: interfaces that are attached to the datapath, each with an upcall socket. */
import { DatapathError, type Sensor, type Vport } from '../datapath.ts'
import { SensorReader } from '../ebpf/sensor/reader.ts'
import { borrow, restore } from '../linux/interface-restore.ts'
import { NetlinkError, NetlinkSocket } from '../linux/netlink.ts'
import { disableIpv6, raiseLink, routeProtocol } from '../linux/rtnetlink.ts'
import { close, errnoName, interfaceIndex, interfaceName } from '../linux/syscall.ts'
import { openUpcallSocket, portIdOf, type Receiver } from './channel.ts'
import type { Module } from './module.ts'
import { vportInternal, vportNetdev, vportsMax } from './protocol.ts'
import { detachSensor, openSensorFilter, type SensorFilter } from './sensor.ts'

interface Port {
  readonly vport: Vport
  readonly type: number
  readonly ifindex: number
  readonly fd: number
}

/** Attaches and detaches vports. */
export class VportTable {
  /** The datapath's netlink port id, from which those of the vports are derived. */
  readonly #ownId: number
  readonly #module: Module
  readonly #receiver: Receiver
  readonly #links = new NetlinkSocket(routeProtocol)
  readonly #ports = new Map<number, Port>()
  /** Receives the upcalls that belong to no vport. While it is open, no other agent can start. */
  readonly #own: number
  readonly #filter: SensorFilter | undefined
  readonly sensor: Sensor | undefined

  /** @throws DatapathError `EBUSY` */
  constructor(name: string, module: Module, receiver: Receiver) {
    this.#ownId = portIdOf(name)
    this.#module = module
    this.#receiver = receiver
    this.#own = openUpcallSocket(this.#ownId)
    receiver.add(this.#own)
    disableIpv6(name)
    this.#filter = openSensorFilter(this.#links, name)
    this.sensor =
      this.#filter && new SensorReader(this.#filter.maps, (index) => this.#vportOf(index))
    // Recirculated packets that the agent has generated have vport 0.
    module.directVport(0, this.#ownId)
    for (const { number, type, name: interfaceName, ifindex } of module.vports()) {
      const fd = this.#openSocket(number)
      module.directVport(number, this.#ownId | number)
      this.#ports.set(number, { vport: { number, name: interfaceName }, type, ifindex, fd })
      if (type === vportNetdev) this.#filter?.attach(ifindex)
    }
  }

  /** Attaches an interface. @throws DatapathError `ENODEV` */
  add(name: string): Vport {
    const index = interfaceIndex(name)
    if (index < 0)
      throw new DatapathError(
        errnoName(-index),
        `interface ${name} does not exist: create it first`,
      )
    for (const port of this.#ports.values())
      if (port.ifindex === index && port.vport.name === name) return port.vport
    this.#borrow(index, name)
    disableIpv6(name)
    const port = this.#take(name, index)
    this.#ports.set(port.vport.number, port)
    this.#filter?.attach(index)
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
    this.#ports.set(port.vport.number, port)
    disableIpv6(name)
    this.#raise(port.ifindex)
    return port.vport
  }

  remove(number: number): void {
    const port = this.#ports.get(number)
    if (port === undefined) return
    this.#ports.delete(number)
    this.#module.removeVport(number)
    detachSensor(this.#links, port.ifindex)
    restore(this.#links, port.ifindex)
    close(port.fd)
  }

  /** Returns the vports that still exist. The kernel removes a vport together with its interface. */
  list(): readonly Vport[] {
    for (const [number, { ifindex, fd }] of this.#ports) {
      if (interfaceName(ifindex) !== undefined) continue
      this.#ports.delete(number)
      close(fd)
    }
    return [...this.#ports.values()].map(({ vport }) => vport)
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
    this.#links.close()
  }

  #vportOf(index: number): number {
    if (this.#ports.get(index)?.ifindex === index) return index
    for (const [number, { ifindex }] of this.#ports) if (ifindex === index) return number
    return 0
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
