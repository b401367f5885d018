/** `midonet dpctl`: the flows, ports and meters of either datapath in Open vSwitch notation. */

import type { DpctlCommand } from '../../api/dpctl-command.ts'
import type { Datapath, FlowStats, InstalledFlow } from '../../datapath/datapath.ts'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { ensureTunnelDevice, type TunnelDevice } from '../../datapath/linux/tunnel-device.ts'
import { type Action, innerActions } from '../../packet/action.ts'
import { formatGuard } from '../../packet/guard.ts'
import { formatActions, formatKey, parseActions, parseKey } from '../../packet/text.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { listConnections } from './conntrack.ts'

/** A dpctl command has invalid arguments. */
export class DpctlError extends Error {
  override readonly name = 'DpctlError'
  readonly code = 'DPCTL_REFUSED'
}

/** The state that dpctl commands operate on. */
export interface DpctlDependencies {
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  /** The current time of the forwarder's clock. */
  readonly nowMs: number
}

/** Runs a command and returns its output. @throws DpctlError, DatapathError, TextError */
export function runDpctl(
  { datapath, topology, nowMs }: DpctlDependencies,
  command: DpctlCommand,
  [first, second]: readonly string[],
): string {
  switch (command) {
    case 'show':
      return show(datapath)
    case 'dump-ports':
      return formatPorts(datapath, '').join('\n')
    case 'dump-flows':
      return [...datapath.flows()].map(formatInstalled).sort().join('\n')
    case 'add-flow':
      if (first === undefined || second === undefined)
        throw new DpctlError("add-flow requires a flow and its actions, such as 'in_port(1)' 2")
      addFlow(datapath, first, second)
      return ''
    case 'del-flow':
      return remove(datapath, first)
    case 'dump-meters':
      return formatMeters(datapath)
    case 'dump-conntrack':
      return listConnections(datapath, topology, nowMs)
    case 'add-meter':
      addMeter(datapath, first ?? '')
      return ''
    case 'del-meter':
      datapath.removeMeter(readMeterId(first ?? ''))
      return ''
    case 'add-if':
      return addInterface(datapath, first ?? '')
    case 'del-if':
      removeInterface(datapath, first ?? '')
      return ''
  }
}

function show(datapath: Datapath): string {
  const { flows, masks, upcalls, lost, misses } = datapath.counters()
  return [
    `midonet@${datapath.kind}:`,
    `  lookups: missed:${misses} lost:${lost} upcalls:${upcalls}`,
    `  flows: ${flows}`,
    `  masks: ${masks}`,
    ...formatPorts(datapath, '  '),
  ].join('\n')
}

function formatPorts(datapath: Datapath, indent: string): string[] {
  return datapath
    .ports()
    .toSorted((a, b) => a.number - b.number)
    .map(({ number, name }) => `${indent}port ${number}: ${name}`)
}

function formatMeters(datapath: Datapath): string {
  return datapath
    .meters()
    .toSorted((a, b) => a - b)
    .map((id) => {
      const { rate, seen, dropped } = datapath.meter(id) ?? {}
      const band = rate === undefined ? 'unknown' : `rate=${rate.kbps},burst_size=${rate.burstKb}`
      const counted = seen === undefined ? '' : ` packets:${seen} dropped:${dropped ?? 0}`
      return `meter=${id},kbps,band=type=drop,${band}${counted}`
    })
    .join('\n')
}

const meterForm = /^meter=(\d{1,5}),kbps,band=type=drop,rate=(\d{1,10}),burst_size=(\d{1,10})$/

function addMeter(datapath: Datapath, text: string): void {
  const [, id, rate, burst] = meterForm.exec(text) ?? []
  if (id === undefined || Number(rate) === 0)
    throw new DpctlError(
      "add-meter requires a rate above 0, as in 'meter=7,kbps,band=type=drop,rate=1000,burst_size=600'",
    )
  datapath.setMeter(readMeterId(id), { kbps: Number(rate), burstKb: Number(burst) })
}

function readMeterId(text: string): number {
  const id = Number(text.replace(/^meter=/, ''))
  if (text !== '' && Number.isInteger(id) && id >= 0 && id < 0x1_0000) return id
  throw new DpctlError(`invalid meter id '${text}'; use a number below 65536`)
}

const interfaceForm = /^([^,/\s]{1,15})(?:,type=(vxlan|gre|geneve))?(?:,dst_port=(\d{1,5}))?$/

/** Attaches an interface to the datapath. A tunnel interface is first created in external mode. */
function addInterface(datapath: Datapath, text: string): string {
  const [, name, kind, port] = interfaceForm.exec(text) ?? []
  const isPort = port === undefined || (Number(port) > 0 && Number(port) <= 0xffff)
  if (name === undefined || !isPort || (port !== undefined && kind === undefined))
    throw new DpctlError(
      "add-if requires an interface name, or 'NAME,type=vxlan|gre|geneve,dst_port=4789' for a tunnel",
    )
  const device = tunnelKinds.find((known) => known === kind)
  if (device !== undefined) {
    const links = new NetlinkSocket(routeProtocol)
    try {
      const udp = port === undefined ? {} : { port: Number(port) }
      ensureTunnelDevice(links, { kind: device, name, ...udp })
    } finally {
      links.close()
    }
  }
  return `port ${datapath.addPort(name).number}: ${name}`
}

const tunnelKinds: readonly TunnelDevice['kind'][] = ['vxlan', 'gre', 'geneve']

/** Detaches an interface from the datapath without deleting it. */
function removeInterface(datapath: Datapath, name: string): void {
  const port = datapath.ports().find((known) => known.name === name)
  if (port === undefined)
    throw new DpctlError(`${name} is not a datapath port; list the ports with dump-ports`)
  datapath.removePort(port.number)
}

function formatInstalled({ key, mask, guard, actions, stats }: InstalledFlow): string {
  const done = actions === undefined ? 'unknown' : formatActions(actions)
  const match = `${formatKey(key, mask)}${guard === undefined ? '' : `,${formatGuard(guard)}`}`
  return `${match}${match === '' ? '' : ', '}${formatStats(stats)}, actions:${done}`
}

function formatStats({ packets, bytes, idleMs }: FlowStats): string {
  const used = Number.isFinite(idleMs) ? `${(idleMs / 1000).toFixed(3)}s` : 'never'
  return `packets:${packets}, bytes:${bytes}, used:${used}`
}

function addFlow(datapath: Datapath, flow: string, actionsText: string): void {
  const match = parseKey(flow)
  const actions = parseActions(actionsText)
  if (datapath.pools === undefined && actions.some(needsPools))
    throw new DpctlError(
      `the ${datapath.kind} datapath does not support the ct options pool, sticky, origin and needs_syn; omit them`,
    )
  datapath.install(match, actions)
}

function needsPools(action: Action): boolean {
  if (action.kind !== 'ct') return innerActions(action).flat().some(needsPools)
  return (action.pool ?? action.origin ?? action.needsSyn) !== undefined
}

/** Removes the flow that `dump-flows` prints with this key and mask. */
function remove(datapath: Datapath, text: string | undefined): string {
  if (text === undefined)
    throw new DpctlError('del-flow requires a flow in the format of dump-flows')
  // The key and the mask identify a flow without its guard.
  const { key, mask } = parseKey(text.replace(/,guard\([^()]*\)\s*$/, ''))
  const wanted = formatKey(key, mask)
  for (const flow of [...datapath.flows()])
    if (formatKey(flow.key, flow.mask) === wanted) {
      datapath.remove(flow.id)
      return ''
    }
  throw new DpctlError(`flow ${wanted} not found; list the flows with dump-flows`)
}
