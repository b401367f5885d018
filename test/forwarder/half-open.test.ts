/** NAT in flow state under a SYN flood, and the choice of source ports in flow state and in the datapath. */
import test from 'ava'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { type Packet, replyTo, TranslatingWorld } from './translating-world.ts'

const toPublished = (srcPort: number): Packet => ({
  ...{ at: 'up', protocol: 'tcp', src: '198.51.100.7', srcPort },
  ...{ dst: '169.254.1.2', dstPort: 8080 },
})

/** Sends the SYN and its SYN-ACK. Returns the server's view, or undefined if the SYN is dropped. */
function halfOpen(net: TranslatingWorld, srcPort: number): Packet | undefined {
  const arrived = net.send(toPublished(srcPort), tcpSyn)
  if (arrived !== undefined) net.send(replyTo(arrived), tcpSyn | tcpAck)
  return arrived
}

function connect(net: TranslatingWorld, srcPort: number): Packet | undefined {
  const arrived = halfOpen(net, srcPort)
  return arrived && net.send(toPublished(srcPort), tcpAck)
}

test('flow state keeps a half-open connection for a minute, even if its SYN is repeated', (t) => {
  const net = new TranslatingWorld(false)
  const established = connect(net, 1) ?? t.fail('not connected')
  for (const _ of [1, 2]) halfOpen(net, 2)
  t.is(net.world.forwarder.status().connections, 2)
  net.world.wait(70_000, 1_000)
  t.is(net.world.forwarder.status().connections, 1)
  t.is(net.send(replyTo(established))?.srcPort, 8080)
})

test('a full table evicts half-open connections, but not established ones', (t) => {
  const net = new TranslatingWorld(false)
  Object.assign(net.world.forwarder.topology.state, { limit: 4 })
  const first = connect(net, 1) ?? t.fail('not connected')
  for (let port = 100; port < 120; port++) t.truthy(halfOpen(net, port))
  t.deepEqual(
    [2, 3, 4, 5].map((port) => connect(net, port) !== undefined),
    [true, true, true, false],
  )
  t.is(net.send(replyTo(first))?.srcPort, 8080)
})

for (const ct of [true, false])
  test(`an uplink keeps a source port on its side of 1024: ${ct ? 'datapath' : 'flow state'}`, (t) => {
    const net = new TranslatingWorld(ct)
    const to = { protocol: 'udp', dst: '198.51.100.7', dstPort: 2049 } as const
    for (const srcPort of [700, 1023, 1024, 40_000])
      for (const from of [
        { at: 'a', src: '10.1.0.2' },
        { at: 'b', src: '10.1.0.3' },
      ]) {
        const left = net.send({ ...to, ...from, srcPort }) ?? t.fail('dropped')
        t.is(left.srcPort < 1024, srcPort < 1024, `${srcPort} became ${left.srcPort}`)
      }
  })
