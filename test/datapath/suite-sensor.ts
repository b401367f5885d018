/** The tests of the sensor, which the kernel datapaths share. */
import type { TestFn } from 'ava'
import type { Datapath } from '../../datapath/datapath.ts'
import { quota } from '../../datapath/ebpf/sensor/layout.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { frame } from '../packet/frame.ts'
import { Net, type World } from './net.ts'

const eth = (dst = '02:00:00:00:00:02') => `eth(src=02:00:00:00:00:01,dst=${dst})`
const ip = (src: number, dst: number, protocol: number, frag = 'no') =>
  `eth_type(0x0800),ipv4(src=10.77.0.${src},dst=10.77.0.${dst},proto=${protocol},tos=0,ttl=64,frag=${frag})`
const tcp = (src: number, dst: number, ports: string, flags: number) =>
  frame(`${eth()},${ip(src, dst, 6)},tcp(${ports}),tcp_flags(${flags})`)
const udp = (src: number, dst: number, ports: string) =>
  frame(`${eth()},${ip(src, dst, 17)},udp(${ports})`)

/** Describes the changed entries of the addresses that these tests use. */
function takeChanged({ sensor }: Datapath): string[] {
  const found: string[] = []
  for (let id = sensor?.takeChanged(); id !== undefined; id = sensor?.takeChanged()) {
    const seen = sensor?.read(id)
    if (seen === undefined) continue
    const { protocol, src, srcPort, dst, dstPort } = tupleOf(seen.first)
    if (/^(10\.77\.|fd77:)/.test(src))
      found.push(
        `vport ${seen.first[0]}: ${protocol} ${src} ${srcPort} > ${dst} ${dstPort} x${seen.packets}`,
      )
  }
  return found
}

export function testSensor(test: TestFn, open: () => World): void {
  test.serial('the sensor counts the packets of each client, server and port', (t) => {
    const net = new Net(open())
    const [a, b] = [net.port(0), net.port(1)]
    const ipv6 =
      'eth_type(0x86dd),ipv6(src=fd77::1,dst=fd77::2,proto=58,tclass=0,hlimit=64,frag=no)'
    for (const [port, packet] of [
      [0, tcp(1, 2, 'src=40000,dst=80', tcpSyn)],
      [1, tcp(2, 1, 'src=80,dst=40000', tcpSyn | tcpAck)],
      [0, tcp(1, 2, 'src=40000,dst=80', tcpAck)],
      [0, tcp(1, 2, 'src=40001,dst=80', tcpSyn)],
      [0, tcp(1, 2, 'src=40002,dst=81', tcpAck)],
      [0, udp(1, 2, 'src=40000,dst=53')],
      [1, udp(2, 1, 'src=53,dst=40000')],
      [1, udp(2, 1, 'src=53,dst=40001')],
      [0, frame(`${eth('ff:ff:ff:ff:ff:ff')},${ip(1, 255, 17)},udp(src=68,dst=67)`)],
      [0, frame(`${eth()},${ip(1, 2, 17, 'later')}`)],
      [0, frame(`${eth()},${ipv6},icmpv6(type=128,code=0)`)],
      [1, frame(`${eth()},${ip(2, 1, 1)},icmp(type=0,code=0)`)],
    ] as const) {
      net.send(port, packet)
      net.receive()
    }
    t.deepEqual(takeChanged(net.world.datapath), [
      `vport ${a}: 6 10.77.0.1 40000 > 10.77.0.2 80 x3`,
      `vport ${a}: 17 10.77.0.1 40000 > 10.77.0.2 53 x1`,
      `vport ${b}: 17 10.77.0.2 53 > 10.77.0.1 40000 x2`,
      `vport ${a}: 58 fd77::1 0 > fd77::2 0 x1`,
    ])
  })

  test.serial('a removed entry of the sensor starts again', (t) => {
    const net = new Net(open())
    const { sensor } = net.world.datapath
    const send = () => net.send(0, udp(8, 9, 'src=40000,dst=99'))
    send()
    t.is(takeChanged(net.world.datapath).length, 1)
    for (const { id, first } of [...(sensor?.list() ?? [])])
      if (tupleOf(first).dstPort === 99) sensor?.remove(id)
    send()
    net.receive()
    t.deepEqual(takeChanged(net.world.datapath), [
      `vport ${net.port(0)}: 17 10.77.0.8 40000 > 10.77.0.9 99 x1`,
    ])
  })

  test.serial('the sensor keeps recording while the agent is down', (t) => {
    const net = new Net(open())
    const vport = net.port(0)
    net.world.datapath.close()
    net.send(0, tcp(3, 4, 'src=40000,dst=22', tcpSyn))
    t.deepEqual(takeChanged(net.world.reopen().datapath), [
      `vport ${vport}: 6 10.77.0.3 40000 > 10.77.0.4 22 x1`,
    ])
  })

  test.serial('the sensor counts SYNs, and a port beyond its quota leaves room for others', (t) => {
    const net = new Net(open())
    const entries = () => [...(net.world.datapath.sensor?.list() ?? [])]
    const entriesFrom = (src: string) =>
      entries().filter(({ first, isOverflow }) => !isOverflow && tupleOf(first).src === src)
    const overflows = () => entries().filter(({ isOverflow }) => isOverflow)
    // The quota is refilled meanwhile, so a slow machine needs more packets.
    let sent = 0
    while (sent < 8 * quota.entries && overflows().length === 0)
      for (const end = sent + quota.entries / 2; sent < end; sent++) {
        net.send(0, tcp(5, 6, `src=40000,dst=${sent + 1}`, tcpSyn))
        net.receive()
      }
    for (const src of [1, 1, 2, 2]) net.send(1, tcp(6, 5, `src=4000${src},dst=80`, tcpSyn))
    net.send(1, tcp(6, 5, 'src=40003,dst=80', tcpAck))
    const admitted = entriesFrom('10.77.0.5').length
    t.true(admitted >= quota.entries / 2 && admitted < sent, `${admitted} of ${sent}`)
    t.like(overflows(), [{ packets: sent - admitted }])
    t.like(entriesFrom('10.77.0.6'), [{ packets: 5, connections: 2 }])
  })
}
