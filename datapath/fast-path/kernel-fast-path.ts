/**
 * The kernel implementation of the experimental fast path. It attaches the programs to the interfaces of this
 * network namespace. The programs stay attached when the agent exits.
 */
import type { Program } from '../ebpf/assembler.ts'
import { attachFilter, type Loaded } from '../ebpf/attach.ts'
import { describeProgramFd, loadProgram } from '../ebpf/bpf.ts'
import { raiseMemoryLimit } from '../ebpf/load.ts'
import { listTcx } from '../ebpf/tcx.ts'
import { type FastPath, type FastPlan, fastLimits } from '../fast-path.ts'
import { isOwn } from '../linux/interface-restore.ts'
import { NetlinkSocket } from '../linux/netlink.ts'
import { listLinks, readLink, routeProtocol } from '../linux/rtnetlink.ts'
import {
  type Direction,
  findFilter,
  hasOtherFilters,
  removeClsact,
  removeFilter,
} from '../linux/tc.ts'
import { FastMaps } from './maps.ts'
import { hostEgressProgram, inboundProgram, outboundProgram } from './program.ts'
import { readPolicy, readRoutes } from './routing.ts'

const filterName = 'midonet-fast'

/** The programs in attach order. The reply path must exist before the first packet is sent. */
const programs = {
  hostEgress: { emit: hostEgressProgram, on: 'device', direction: 'egress' },
  inbound: { emit: inboundProgram, on: 'device', direction: 'ingress' },
  outbound: { emit: outboundProgram, on: 'uplink', direction: 'egress' },
} as const satisfies Record<string, Role>

interface Role {
  readonly emit: () => Program
  readonly on: 'device' | 'uplink'
  readonly direction: Direction
}

interface Filter {
  readonly link: number
  readonly interfaceName: string
  readonly direction: Direction
  readonly programId: number
}

/** Opens the fast path and adopts the programs and maps of a previous agent. @throws SystemCallError */
export function openFastPath(): FastPath {
  return new KernelFastPath()
}

class KernelFastPath implements FastPath {
  readonly #socket = new NetlinkSocket(routeProtocol)
  readonly #loaded = new Map<Role, Loaded>()
  #maps: FastMaps | undefined
  #filters: readonly Filter[]
  /** The filters of uplinks that this process has attached or checked, by link. */
  readonly #trusted = new Map<number, Filter>()

  constructor() {
    this.#filters = this.#findFilters()
    for (const { programId } of this.#filters) this.#maps ??= FastMaps.of(programId)
  }

  get isInstalled(): boolean {
    return this.#filters.length > 0
  }

  readRoutes() {
    return readRoutes(this.#socket)
  }

  readPolicy() {
    return readPolicy(this.#socket)
  }

  isFiltered(link: number): boolean {
    const hasTcx = (direction: Direction) => (listTcx(link, direction) ?? []).length > 0
    return hasTcx('ingress') || hasTcx('egress') || hasOtherFilters(this.#socket, link, filterName)
  }

  install(plan: FastPlan): void {
    if (this.#maps === undefined) raiseMemoryLimit()
    this.#maps ??= new FastMaps()
    const wanted: Filter[] = []
    try {
      for (const role of Object.values(programs)) {
        const links = new Set<number>()
        for (const item of plan.routes) if (item.kind === role.on) links.add(item.link)
        for (const link of links) {
          const known = role.on === 'uplink' ? this.#trusted.get(link) : undefined
          if (known !== undefined) wanted.push(known)
          else if (this.#mayAttach(role, link)) wanted.push(this.#attach(role, link, this.#maps))
        }
      }
      this.#maps.write(plan)
    } finally {
      const places = new Set(wanted.map(placeOf))
      const obsolete = this.#filters.filter((item) => !places.has(placeOf(item)))
      this.#filters = [...wanted, ...obsolete]
    }
    this.#detach(this.#filters.slice(wanted.length))
    this.#filters = wanted
  }

  distrust(): void {
    this.#trusted.clear()
  }

  open(): void {
    this.#maps?.openFor(fastLimits.openS)
  }

  close(): void {
    this.#maps?.openFor(0)
  }

  countConnections(): number {
    return this.#maps?.count() ?? 0
  }

  connections() {
    return this.#maps?.connections() ?? []
  }

  remove(): void {
    this.close()
    this.#detach(this.#filters.toReversed())
    this.#filters = []
    this.#maps?.forgetConnections()
  }

  #findFilters(): readonly Filter[] {
    // Among MidoNet's interfaces only uplinks have a filter, and both of their ends are on the host.
    const links = listLinks(this.#socket).filter(
      (item) => !(isOwn(item.name) && item.peerElsewhere),
    )
    return links.flatMap(({ index: link, name: interfaceName }) =>
      (['egress', 'ingress'] as const).flatMap((direction) => {
        const found = findFilter(this.#socket, link, direction)
        if (found?.name !== filterName) return []
        return [{ link, interfaceName, direction, programId: found.programId }]
      }),
    )
  }

  /**
   * Skips a device that has foreign filters. Under an `ingress` qdisc, both programs would attach to the same
   * hook.
   */
  #mayAttach({ on, direction }: Role, link: number): boolean {
    if (on === 'uplink' || findFilter(this.#socket, link, direction)?.name === filterName)
      return true
    return !this.isFiltered(link)
  }

  #attach(role: Role, link: number, maps: FastMaps): Filter {
    const [{ direction }, { fd, id }] = [role, this.#programOf(role, maps)]
    if (findFilter(this.#socket, link, direction)?.programId !== id)
      attachFilter(this.#socket, link, direction, filterName, fd)
    const interfaceName = readLink(this.#socket, link)?.name ?? ''
    const filter = { link, interfaceName, direction, programId: id }
    if (role.on === 'uplink') this.#trusted.set(link, filter)
    return filter
  }

  #detach(filters: readonly Filter[]): void {
    for (const { link } of filters) this.#trusted.delete(link)
    for (const { link, direction } of filters)
      if (findFilter(this.#socket, link, direction)?.name === filterName)
        removeFilter(this.#socket, link, direction)
    for (const { link, interfaceName } of filters)
      if (!isOwn(interfaceName) && !hasOtherFilters(this.#socket, link, filterName))
        removeClsact(this.#socket, link)
  }

  #programOf(role: Role, maps: FastMaps): Loaded {
    const cached = this.#loaded.get(role)
    if (cached !== undefined) return cached
    const fd = loadProgram('midonet_fast', role.emit(), maps.byName)
    const loaded = { fd, id: describeProgramFd(fd).id }
    this.#loaded.set(role, loaded)
    return loaded
  }
}

function placeOf({ link, direction }: Filter): number {
  return direction === 'ingress' ? -link : link
}
