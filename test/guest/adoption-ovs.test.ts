/** Runs in a guest (test/vm): the adoption of vports without a sensor, as the agent of 472bb45 leaves them. */
import test, { type ExecutionContext } from 'ava'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { interfaceIndex } from '../../datapath/linux/syscall.ts'
import { findFilter, removeClsact } from '../../datapath/linux/tc.ts'
import { type OvsDatapath, openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { host, put, Topology } from '../forwarder/world.ts'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'
import { frame } from '../packet/frame.ts'

enterFreshNetwork()
const links = new NetlinkSocket(routeProtocol)
const [left, right] = [new TapPort('mda'), new TapPort('mdb')]
const macOf = ({ name }: TapPort) => `02:00:00:00:00:0${name.at(-1)}`
const hasSensor = ({ name }: TapPort) =>
  findFilter(links, interfaceIndex(name), 'egress')?.name === 'midonet_sensor'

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
  const ip = 'ipv4(src=10.1.0.1,dst=10.1.0.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)'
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

test.serial('packets for a vport wait for the agent while the vport gets its sensor', (t) => {
  runPreviousAgent(t)
  removeClsact(links, interfaceIndex(right.name))
  const datapath = openOvsDatapath()
  t.teardown(() => datapath.close())
  t.false(hasSensor(right), 'the kernel drops the packets of a flow while it adds the qdisc')

  const { outdatedPorts } = datapath
  const update = outdatedPorts.update.bind(outdatedPorts)
  const passed: boolean[] = []
  outdatedPorts.update = () => {
    passed.push(passes(left, right), passes(right, left))
    update()
  }
  const forwarder = startForwarder(datapath)
  t.deepEqual(passed, [false, true])
  t.true(hasSensor(right))
  forwarder.round(32)
  t.is(right.take().length, 1)
  t.true(passes(left, right))
})

test.serial('vports that have a sensor keep their flows', (t) => {
  runPreviousAgent(t)
  const datapath = openOvsDatapath()
  t.teardown(() => datapath.close())
  startForwarder(datapath)
  t.true(passes(left, right) && passes(right, left))
  t.true(hasSensor(left) && hasSensor(right))
})
