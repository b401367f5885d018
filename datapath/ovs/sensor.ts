/**
 * The sensor for Open vSwitch: an eBPF program in a tc filter on each vport. A filter on the datapath's own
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
import { findFilter, removeFilter } from '../linux/tc.ts'

const filterName = 'midonet_sensor'

/** A loaded sensor. */
export interface SensorFilter {
  readonly maps: SensorMaps
  /** Attaches the sensor to an interface. A failure only leaves its traffic unrecorded. */
  attach(index: number): void
  close(): void
}

/** Loads the sensor of the datapath `name`. Returns undefined if the kernel cannot run it. */
export function openSensorFilter(links: NetlinkSocket, name: string): SensorFilter | undefined {
  const own = interfaceIndex(name)
  const before = describeProgram(findFilter(links, own, 'ingress')?.programId ?? 0)?.mapIds ?? []
  const opened: BpfMap[] = before.flatMap((id) => openMap(id, Object.values(sensorShapes)) ?? [])
  let fd: number | undefined
  const release = () => {
    for (const map of opened) map.close()
    if (fd !== undefined) close(fd)
  }
  const mapOf = (mapName: keyof SensorMaps): BpfMap => {
    const found = opened.find(({ shape }) => shape.name === mapName)
    if (found !== undefined) return found
    const created = createMap(sensorShapes[mapName])
    opened.push(created)
    return created
  }
  try {
    raiseMemoryLimit()
    const maps = { seen: mapOf('seen'), changed: mapOf('changed') }
    const program = loadProgram(filterName, { ...sensorProgram(), functions: [] }, maps)
    fd = program
    attachFilter(links, own, 'ingress', filterName, program)
    return { maps, attach: (index) => tryAttach(links, index, program), close: release }
  } catch (error) {
    release()
    if (!(error instanceof DatapathError)) throw error
    console.error(`midonet: warning: allowed traffic is not recorded: ${error.message}`)
    return undefined
  }
}

/** Detaches the sensor from an interface, if it has one. */
export function detachSensor(links: NetlinkSocket, index: number): void {
  if (findFilter(links, index, 'ingress')?.name === filterName)
    removeFilter(links, index, 'ingress')
}

function tryAttach(links: NetlinkSocket, index: number, program: number): void {
  try {
    attachFilter(links, index, 'ingress', filterName, program)
  } catch (error) {
    if (!(error instanceof DatapathError)) throw error
    // The interface of a short-lived container may have gone already.
    if (error.code !== 'ENODEV')
      console.error(
        `midonet: warning: allowed traffic from interface ${index} is not recorded: ${error.message}`,
      )
  }
}
