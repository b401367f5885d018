/**
 * The choice of this host's datapath, and the reason that `midonet status` prints. The code of Open vSwitch is
 * loaded only on a host that uses it, which saves memory.
 */

import { existsSync, rmSync, writeFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { DatapathError } from '../../datapath/datapath.ts'
import { findExisting } from '../../datapath/ebpf/adopt.ts'
import { detach } from '../../datapath/ebpf/attach.ts'
import { openEbpfDatapath } from '../../datapath/ebpf/ebpf-datapath.ts'
import { closeMaps, type MapSizes } from '../../datapath/ebpf/maps.ts'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { listLinks, openLinks, routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { findFilter, removeFilter } from '../../datapath/linux/tc.ts'
import type { OvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { isVethName } from '../../names/interface-name.ts'
import { errorMessage } from '../../values/error.ts'
import type { Settings } from '../settings.ts'

/** An open datapath and the reason for choosing it. */
export interface OpenedDatapath {
  readonly datapath: ReturnType<typeof openEbpfDatapath> | OvsDatapath
  readonly why: string
}

/** The settings that determine the datapath. */
export type DatapathSettings = Pick<Settings, 'datapath' | 'stateDir'> & {
  readonly sizes: MapSizes
}

const name = 'midonet'

/**
 * Opens the datapath that the settings select, and removes the kernel state of the other one.
 * @throws DatapathError if the requested datapath, or any datapath, is unavailable
 */
export async function openDatapath(settings: DatapathSettings): Promise<OpenedDatapath> {
  const opened = await choose(settings)
  const isOvs = opened.datapath.kind === 'ovs'
  try {
    if (isOvs) detachPrograms()
    else if (hasOvsDatapath()) await removeOvsDatapath()
    removeBypass()
  } catch (error) {
    opened.datapath.close()
    throw error
  }
  recordChoice(settings.stateDir, isOvs)
  return opened
}

/** Removes what the datapaths have left, and the record of the choice, so that `keep` chooses eBPF again. */
export async function cleanDatapath(stateDir: string): Promise<void> {
  if (hasOvsDatapath()) await removeOvsDatapath()
  removeKeptTap()
  removeBypass()
  recordChoice(stateDir, false)
}

async function choose({
  datapath: choice,
  sizes,
  stateDir,
}: DatapathSettings): Promise<OpenedDatapath> {
  const ebpf = (why: string) => ({ datapath: openEbpfDatapath({ name, sizes }), why })
  const ovs = async (why: string) => {
    const { openOvsDatapath } = await import('../../datapath/ovs/ovs-datapath.js')
    return { datapath: openOvsDatapath({ name }), why }
  }
  if (choice === 'ebpf') return ebpf('MIDONET_DATAPATH is ebpf')
  if (choice === 'ovs') return ovs('MIDONET_DATAPATH is ovs')
  if (countPrograms() > 0)
    return ebpf(
      'the previous agent used it and its flows are still active; midonet agent --clean resets the choice',
    )
  if (choice === 'keep' && !hasOvsDatapath() && !existsSync(ovsMarkerOf(stateDir)))
    return ebpf('the default; MIDONET_DATAPATH=ovs selects Open vSwitch')
  try {
    return await ovs(
      choice === 'keep'
        ? 'this host already used it; MIDONET_DATAPATH=ebpf selects eBPF'
        : 'the kernel has the Open vSwitch module',
    )
  } catch (error) {
    // EBUSY means that another agent is running, so falling back would start a second one.
    if (!(error instanceof DatapathError) || error.code === 'EBUSY') throw error
    return ebpf(`Open vSwitch is unavailable: ${error.message}`)
  }
}

/** Looks for the datapath's interface, because any request to the module would load the module. */
function hasOvsDatapath(): boolean {
  return withLinks(listLinks).some((link) => link.name === name && link.kind === 'openvswitch')
}

async function removeOvsDatapath(): Promise<void> {
  const { removeConnections } = await import('../../datapath/ovs/ct/clean.js')
  const { removeDatapath } = await import('../../datapath/ovs/module.js')
  const { detachSensor } = await import('../../datapath/ovs/sensor.js')
  if (removeDatapath(name)) removeConnections()
  withLinks((links) => {
    for (const { index } of listLinks(links)) detachSensor(links, index)
  })
}

/** This empty file exists on a host that uses Open vSwitch. Unlike the datapath, it survives a reboot. */
function ovsMarkerOf(stateDir: string): string {
  return join(stateDir, 'uses-ovs')
}

/** A full or read-only disk must not stop forwarding, so a failure is only reported. */
function recordChoice(stateDir: string, isOvs: boolean): void {
  const marker = ovsMarkerOf(stateDir)
  if (existsSync(marker) === isOvs) return
  try {
    if (isOvs) writeFileSync(marker, '')
    else rmSync(marker)
  } catch (error) {
    const reason = errorMessage(error)
    const remedy = `set MIDONET_DATAPATH to ${isOvs ? 'ovs' : 'ebpf'} to keep it after a reboot`
    // The worker thread never returns to its event loop, which console.error needs.
    writeSync(2, `midonet: cannot record the datapath (${reason}); ${remedy}\n`)
  }
}

/** Counts the interfaces that still run the eBPF program, which would intercept their packets. */
function countPrograms(): number {
  return withLinks((links) => {
    const { ports, maps } = findExisting(links, name)
    if (maps !== undefined) closeMaps(maps)
    return ports.length
  })
}

function detachPrograms(): void {
  withLinks((links) => {
    const { ports, maps } = findExisting(links, name)
    if (maps !== undefined) closeMaps(maps)
    for (const { index } of ports) detach(links, index, name)
  })
  removeKeptTap()
}

/**
 * Removes the tc filters with which version 0.1.0 forwarded connections past the host's firewall. The later versions
 * up to 0.3.0 have left them attached, so they can exist beside current state.
 */
function removeBypass(): void {
  withLinks((links) => {
    // The interfaces of containers never had one, and a host can have thousands of them.
    const others = listLinks(links).filter(
      (link) => !(link.peerElsewhere && isVethName(link.name, 'datapath')),
    )
    for (const { index } of others)
      for (const direction of ['egress', 'ingress'] as const)
        if (findFilter(links, index, direction)?.name === 'midonet-fast')
          removeFilter(links, index, direction)
  })
}

/** Removes the device that an agent with the eBPF datapath has left for its successor. */
function removeKeptTap(): void {
  const links = openLinks()
  try {
    if (links.find(`${name}-in`)?.kind === 'tun') links.remove(`${name}-in`)
  } finally {
    links.close()
  }
}

function withLinks<T>(run: (links: NetlinkSocket) => T): T {
  const links = new NetlinkSocket(routeProtocol)
  try {
    return run(links)
  } finally {
    links.close()
  }
}
