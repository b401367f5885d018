/**
 * The sensor for Open vSwitch: eBPF programs in two tc filters on each vport. A filter on the datapath's own
 * interface keeps the maps for the next agent.
 */
import { DatapathError } from '../datapath.ts'
import { attachFilter } from '../ebpf/attach.ts'
import { type BpfMap, createMap, describeProgram, loadProgram, openMap } from '../ebpf/bpf.ts'
import { raiseMemoryLimit } from '../ebpf/load.ts'
import { sensorShapes } from '../ebpf/sensor/layout.ts'
import { sensorProgram } from '../ebpf/sensor/program.ts'
import type { SensorMaps } from '../ebpf/sensor/reader.ts'
import type { NetlinkSocket } from '../linux/netlink.ts'
import { close, interfaceIndex } from '../linux/syscall.ts'
import { type Direction, findFilter, removeFilter } from '../linux/tc.ts'

const filterName = 'midonet_sensor'
/** The requests that leave through a vport must be noted before their replies are judged. */
const directions: readonly Direction[] = ['egress', 'ingress']

/** A loaded sensor. */
export interface SensorFilter {
  readonly maps: SensorMaps
  /** Attaches the sensor to an interface. Returns false if its traffic stays unrecorded. */
  attach(index: number): boolean
  close(): void
}

/**
 * Loads the sensor of the datapath `name`. Returns undefined if the kernel cannot run it. If the datapath has had no
 * sensor with the map `points`, `onFirst` is called before the sensor is attached, so a crash causes another call.
 */
export function openSensorFilter(
  links: NetlinkSocket,
  name: string,
  onFirst: () => void,
): SensorFilter | undefined {
  const own = interfaceIndex(name)
  const before = describeProgram(findFilter(links, own, 'ingress')?.programId ?? 0)?.mapIds ?? []
  const opened: BpfMap[] = before.flatMap((id) => openMap(id, Object.values(sensorShapes)) ?? [])
  const isFirst = !opened.some(({ shape }) => shape.name === 'points')
  const programs = new Map<Direction, number>()
  const release = () => {
    for (const map of opened) map.close()
    for (const fd of programs.values()) close(fd)
  }
  const mapOf = (mapName: keyof SensorMaps): BpfMap => {
    const found = opened.find(({ shape }) => shape.name === mapName)
    if (found !== undefined && !isFirst) return found
    const created = createMap(sensorShapes[mapName])
    opened.push(created)
    return created
  }
  try {
    raiseMemoryLimit()
    const maps = {
      points: mapOf('points'),
      seen: mapOf('seen'),
      changed: mapOf('changed'),
      blank: mapOf('blank'),
    }
    for (const direction of directions) {
      const program = sensorProgram(direction === 'ingress' ? 'ingress' : 'delivery')
      const fd = loadProgram(filterName, { ...program, functions: [] }, maps)
      programs.set(direction, fd)
      if (direction !== 'ingress') continue
      if (isFirst) onFirst()
      attachFilter(links, own, direction, filterName, fd)
    }
    return { maps, attach: (index) => tryAttach(links, index, programs), close: release }
  } catch (error) {
    release()
    if (!(error instanceof DatapathError)) throw error
    console.error(`midonet: warning: allowed traffic is not recorded: ${error.message}`)
    return undefined
  }
}

/** Detaches the sensor from an interface, if it has one. */
export function detachSensor(links: NetlinkSocket, index: number): void {
  for (const direction of directions)
    if (findFilter(links, index, direction)?.name === filterName)
      removeFilter(links, index, direction)
}

function tryAttach(
  links: NetlinkSocket,
  index: number,
  programs: ReadonlyMap<Direction, number>,
): boolean {
  try {
    for (const [direction, fd] of programs) attachFilter(links, index, direction, filterName, fd)
    return true
  } catch (error) {
    if (!(error instanceof DatapathError)) throw error
    // The interface of a short-lived container may have gone already.
    if (error.code === 'ENODEV') return true
    console.error(
      `midonet: warning: allowed traffic from interface ${index} is not recorded: ${error.message}`,
    )
    return false
  }
}
