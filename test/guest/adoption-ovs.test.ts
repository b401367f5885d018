/** Runs in a guest (test/vm): the adoption of a datapath, and the rebuilding of one from before 0.3.0. */
import { execFileSync } from 'node:child_process'
import test, { type ExecutionContext } from 'ava'
import { keyOfFrame } from '../../datapath/connection-lookup.ts'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { interfaceIndex } from '../../datapath/linux/syscall.ts'
import { findFilter, removeFilter } from '../../datapath/linux/tc.ts'
import { readEntry } from '../../datapath/ovs/ct/entry.ts'
import { TableScan } from '../../datapath/ovs/ct/scan.ts'
import { type OvsDatapath, openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { connectionOf } from '../../packet/connection.ts'
import { host, put, Topology } from '../forwarder/world.ts'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'
import { frame } from '../packet/frame.ts'

enterFreshNetwork()
const links = new NetlinkSocket(routeProtocol)
const [left, right] = [new TapPort('mda'), new TapPort('mdb')]
const macOf = ({ name }: TapPort) => `02:00:00:00:00:0${name.at(-1)}`
const hasSensor = ({ name }: TapPort) =>
  findFilter(links, interfaceIndex(name), 'egress')?.name === 'midonet_sensor'

const ip = 'ipv4(src=10.1.0.1,dst=10.1.0.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)'
const packet = frame(`eth(src=02:00:00:00:00:01,dst=02:00:00:00:00:02),eth_type(0x0800),${ip}`)
const key = connectionOf(packet, keyOfFrame(packet))?.key ?? new Uint32Array()
const connection = { zone: 7, key, mark: 0, flags: 0, leftMs: 60_000 }

/** Counts MidoNet's entries in the kernel's table, also those of zones that no agent knows. */
function kernelEntries(): number {
  const scan = new TableScan()
  let count = 0
  while (!scan.isComplete)
    scan.next((bytes, at) => {
      if (readEntry(bytes, at) !== undefined) count++
    })
  scan.close()
  return count
}

function startForwarder(datapath: OvsDatapath): Forwarder {
  const forwarder = new Forwarder({ datapath, host, now: () => performance.now(), epoch: 1 })
  const ports = [left, right].flatMap((tap) => {
    const stations = [{ mac: macOf(tap), addresses: [] }]
    return [
      put('port', { kind: 'bridge', bridge: 'br', adminUp: true, id: tap.name, stations }),
      put('binding', { id: tap.name, host, interface: tap.name }),
    ]
  })
  forwarder.apply(new Topology().put(put('bridge', { id: 'br', adminUp: true }), ...ports))
  forwarder.adopt()
  return forwarder
}

/** Sends a packet, and returns whether the kernel has forwarded it without the agent. */
function passes(from: TapPort, to: TapPort): boolean {
  to.take()
  from.send(frame(`eth(src=${macOf(from)},dst=${macOf(to)}),eth_type(0x0800),${ip}`))
  return to.take().length === 1
}

/** Leaves a flow in each direction in the kernel. */
function runPreviousAgent(t: ExecutionContext): void {
  const datapath = openOvsDatapath()
  const forwarder = startForwarder(datapath)
  passes(left, right)
  passes(right, left)
  forwarder.round(32)
  datapath.close()
  t.true(passes(left, right) && passes(right, left))
}

/** Leaves a tracked connection in the kernel. */
function trackConnection(): void {
  const datapath = openOvsDatapath()
  datapath.connections?.put(connection)
  datapath.close()
}

test.serial('a datapath without the current sensor loses its state, but keeps its vports', (t) => {
  runPreviousAgent(t)
  trackConnection()
  removeFilter(links, interfaceIndex('midonet'), 'ingress')
  const datapath = openOvsDatapath()
  t.teardown(() => datapath.close())
  t.deepEqual([...datapath.flows()], [])
  t.is(kernelEntries(), 0)
  t.deepEqual(
    datapath
      .ports()
      .map(({ name }) => name)
      .sort(),
    [left.name, right.name],
  )
  t.false(passes(left, right))
  startForwarder(datapath).round(32)
  t.is(right.take().length, 1, 'the packet has waited for the agent')
  t.true(passes(left, right))
})

test.serial('a datapath with the current sensor keeps its flows and connections', (t) => {
  runPreviousAgent(t)
  trackConnection()
  const datapath = openOvsDatapath()
  t.teardown(() => datapath.close())
  t.is(kernelEntries(), 1)
  startForwarder(datapath)
  t.true(passes(left, right) && passes(right, left))
  t.true(hasSensor(left) && hasSensor(right))
})

test.serial('each query learns of a port to which the sensor cannot be attached', (t) => {
  runPreviousAgent(t)
  const tc = (...words: string[]) => execFileSync('tc', ['filter', ...words]).toString()
  const hook = ['dev', left.name, 'egress']
  // The kernel allows one protocol for each priority.
  const [, priority = ''] = /pref (\d+)/.exec(tc('show', ...hook)) ?? []
  tc('del', ...hook)
  tc('add', ...hook, 'pref', priority, 'protocol', 'arp', 'bpf', 'bytecode', '1,6 0 0 0')
  t.teardown(() => void tc('del', ...hook))
  const datapath = openOvsDatapath()
  t.teardown(() => datapath.close())
  const { traffic } = startForwarder(datapath)
  const lossesAfter = (isQuery: boolean) => {
    traffic.step(isQuery)
    return traffic.takeLosses().filter(({ isUnsensed }) => isUnsensed)
  }
  const loss = { port: left.name, of: 'sent', isUnsensed: true } as const
  t.deepEqual([false, false, true].map(lossesAfter), [[loss], [], [loss]])
})
