/** Two processors update one connection at once. The test can fail only on a machine with two free cores. */
import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { connectionFlags } from '../../../packet/connection-life.ts'
import type { World } from '../../datapath/net.ts'
import { Peers } from '../../datapath/segment.ts'
import { TrackedNet } from '../../datapath/suite-track.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

const count = 20_000

test('a FIN is recorded while another processor handles the opposite direction', async (t) => {
  enterFreshNetwork()
  const taps = [new TapPort('mda'), new TapPort('mdb'), new TapPort('mdc')] as const
  const [client, server] = taps
  const datapath = openEbpfDatapath()
  const world: World = {
    datapath,
    interfaces: taps.map(({ name }) => name),
    send: (name, frame) => taps.find((tap) => tap.name === name)?.send(frame),
    take: () => [],
    reopen: () => world,
  }
  const { zone } = new TrackedNet(world)
  const connections = Array.from({ length: count }, (_, at) => {
    const peers = new Peers({ src: '10.0.0.1', dst: '10.0.0.2', srcPort: 1024 + at, dstPort: 80 })
    client.send(peers.send('there', 'syn'))
    server.send(peers.send('back', 'synAck'))
    client.send(peers.send('there', 'ack'))
    return { ack: peers.send('back', 'ack'), fin: peers.send('there', 'fin') }
  })

  const { frame, stop } = await server.repeat((connections[0] ?? t.fail('no connection')).ack)
  for (const { ack, fin } of connections) {
    frame.set(ack)
    client.send(fin)
  }
  await stop()

  const entries = [...datapath.connections.list()].filter((connection) => connection.zone === zone)
  t.is(entries.filter(({ flags }) => (flags & connectionFlags.finOrigin) !== 0).length, count)
})
