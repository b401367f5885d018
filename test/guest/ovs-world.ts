/** The kernel module's datapath as the shared suites see it, in a network namespace of the guest. */
import type { Datapath, FlowId, FlowMatch, Upcall } from '../../datapath/datapath.ts'
import { type OvsDatapath, openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import type { Action } from '../../packet/action.ts'
import { matches } from '../../packet/flow-key.ts'
import { keyOf, type World } from '../datapath/net.ts'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'

enterFreshNetwork()
const taps = ['mda', 'mdb', 'mdc'].map((name) => new TapPort(name))
let current: OvsDatapath = openOvsDatapath()

/** Creates interfaces in addition to the three that the shared suites use. */
export function addInterfaces(names: readonly string[]): void {
  taps.push(...names.map((name) => new TapPort(name)))
}

/** Upcalls that came while the datapath was only to do its own work. */
let kept: Upcall[] = []

function keep(upcall: Upcall): void {
  kept.push({ ...upcall, packet: upcall.packet.slice(), key: upcall.key.slice() })
}

let isClosed = false

/** The datapath, wrapped so that it delivers the saved upcalls first. */
function keeping(datapath: OvsDatapath): Datapath {
  const receive = (budget: number, handle: (upcall: Upcall) => void): number => {
    const first = kept.splice(0, budget)
    for (const upcall of first) handle(upcall)
    return first.length + datapath.receive(budget - first.length, handle)
  }
  return new Proxy(datapath, {
    get(target, name) {
      if (name === 'receive') return receive
      if (name === 'close') isClosed = true
      const value: unknown = Reflect.get(target, name)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

function worldOf(datapath: OvsDatapath): World {
  return {
    datapath: keeping(datapath),
    interfaces: taps.map(({ name }) => name),
    send(name, frame) {
      taps.find((tap) => tap.name === name)?.send(frame)
    },
    take() {
      // What the kernel cannot do is done here.
      if (!isClosed) datapath.receive(1000, keep)
      return taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame })))
    },
    reopen() {
      current = openOvsDatapath()
      isClosed = false
      return worldOf(current)
    },
  }
}

/** The one datapath, without ports, flows and packets under way. */
export function restore(): World {
  for (const { id } of [...current.flows()]) current.remove(id)
  for (const { number } of current.ports()) current.removePort(number)
  while (current.receive(1000, () => {}) > 0);
  kept = []
  for (const tap of taps) tap.take()
  return worldOf(current)
}

/**
 * The module's flows with connections are of one protocol each, where the suites write one for all.
 * This world installs the flow for a frame's kind before it is sent, as the agent would after a miss.
 */
export function restoreForAllKinds(): World {
  const world = restore()
  const asked: { readonly match: FlowMatch; readonly actions: readonly Action[] }[] = []
  const install = (match: FlowMatch, actions: readonly Action[]): FlowId => {
    asked.push({ match, actions })
    return world.datapath.install(match, actions)
  }
  const datapath = new Proxy(world.datapath, {
    get: (target, name) => (name === 'install' ? install : Reflect.get(target, name)),
  })
  const send = (name: string, frame: Uint8Array): void => {
    const key = keyOf(frame, world.datapath.addPort(name).number)
    const flow = asked.findLast(({ match }) => matches(key, match.key, match.mask))
    if (flow !== undefined) world.datapath.install({ key, mask: flow.match.mask }, flow.actions)
    world.send(name, frame)
  }
  return { ...world, datapath, send }
}
