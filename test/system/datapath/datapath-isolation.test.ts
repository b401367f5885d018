/** Isolation on the eBPF programs of the kernel that runs. */

import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import type { World } from '../../datapath/net.ts'
import { isFullSize, scaled, soakMs } from '../../effort.ts'
import { testHostilePort } from '../../isolation/hostile.ts'
import { testHostileEgress } from '../../isolation/policy-egress.ts'
import { testHostileIngress } from '../../isolation/policy-ingress.ts'
import { testHostileTls } from '../../isolation/policy-tls.ts'
import { testPrepared } from '../../isolation/prepared.ts'
import { interfaces, testIsolation } from '../../isolation/suite.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

enterFreshNetwork()
const taps = interfaces.map((name) => new TapPort(name))
const datapath = openEbpfDatapath({ sizes: { connections: 1024 } })
const world: World = {
  datapath,
  interfaces,
  send: (name, frame) => taps.find((tap) => tap.name === name)?.send(frame),
  take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
  reopen: () => world,
}

/** The one datapath, without the flows and connections of the previous topology. */
function restore(): World {
  for (const { id } of [...datapath.flows()]) datapath.remove(id)
  for (const connection of [...datapath.connections.list()]) datapath.connections.remove(connection)
  return world
}

testIsolation(test, restore)
testPrepared(test, restore)
testHostilePort(test, restore, {
  numRuns: scaled(isFullSize ? 5_000 : 100),
  interruptAfterTimeLimit: isFullSize ? soakMs / 10 : 60_000,
})
for (const testPolicy of [testHostileEgress, testHostileIngress, testHostileTls])
  testPolicy(test, restore, {
    numRuns: scaled(isFullSize ? 5_000 : 30),
    interruptAfterTimeLimit: isFullSize ? soakMs / 10 : 60_000,
  })
