import { execFileSync } from 'node:child_process'
import test from 'ava'
import { findExisting } from '../../../datapath/ebpf/adopt.ts'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { FlowStore } from '../../../datapath/ebpf/flow-store.ts'
import { closeMaps } from '../../../datapath/ebpf/maps.ts'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../../datapath/linux/rtnetlink.ts'
import { exact } from '../../datapath/net.ts'
import { enterFreshNetwork } from '../../lab/datapath/tap-port.ts'
import { testBursts, testFlood } from '../../lab/suites/scale-suite.ts'
import { captures, fromHex } from '../../packet/captures.ts'
import { eventually } from '../../wait.ts'

testBursts(test, openEbpfDatapath)
testFlood(test, openEbpfDatapath, { ports: 130, hosts: 20, family: 4 })
testFlood(test, openEbpfDatapath, { ports: 3, hosts: 20, family: 6 })
testFlood(test, openEbpfDatapath, { ports: 1_000, hosts: 256, family: 6 })

test.serial('flows follow the peer of a veth without any upcall', async (t) => {
  enterFreshNetwork()
  const space = `midonet-peer-${process.pid}`
  const ip = (command: string) => execFileSync('ip', command.split(' '))
  ip(`netns add ${space}`)
  t.teardown(() => ip(`netns delete ${space}`))
  ip('link add mda type veth peer name eth0')
  const datapath = openEbpfDatapath()
  const links = new NetlinkSocket(routeProtocol)
  const port = datapath.addPort('mda').number
  const { maps } = findExisting(links, 'midonet')
  if (maps === undefined) return t.fail('the maps were not found')
  t.teardown(() => {
    closeMaps(maps)
    links.close()
    datapath.close()
  })
  datapath.install(exact(fromHex(captures.udpHello), port), [{ kind: 'output', port }])
  const redirectsTo = (peer: number) => {
    datapath.wait(0)
    const flows = new FlowStore(maps, () => performance.now())
    const others = (peer: number) => flows.withOtherPeers(() => peer).length
    return others(0) === 1 && others(peer) === 0
  }
  t.false(redirectsTo(0x0200_0000_0007))
  ip(`link set eth0 netns ${space}`)
  ip(`-n ${space} link set eth0 address 02:00:00:00:00:07 up`)
  await eventually(t, () => redirectsTo(0x0200_0000_0007), true)
  ip(`-n ${space} link set eth0 down`)
  ip(`-n ${space} link set eth0 address 02:00:00:00:00:08 up`)
  await eventually(t, () => redirectsTo(0x0200_0000_0008), true)
})
