/** Observe mode reports only what the lists would deny, and they would not deny a reply that NAT has translated. */
import test from 'ava'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp, udp } from '../isolation/frames.ts'
import { endpointAt, Site, type SiteEndpoint } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'
import { FakeSensor } from './fake-sensor.ts'

const [client, member] = [endpointAt(1, 2), endpointAt(2, 2)]
const vip = { ...member, ip: '10.200.0.1' }
const packets = {
  udp: (from: string, to: string, source: number, port: number) =>
    ip(from, to, 17, udp(source, port)),
  tcp: (from: string, to: string, source: number, port: number, flags: number) =>
    ip(from, to, 6, tcp(source, port, flags)),
}

test("an observed server's first replies need no agent", async (t) => {
  const site = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      plan.container(client)
      plan.container(member, { policy: { egress: ['any:53/udp'], observes: true } })
    },
    memoryWorld(new MemoryDatapath({ guard: true })),
  )
  while (site.forwarder.prepare());
  for (const packet of Object.values(packets)) {
    const request = frameOf(client, member, packet(client.ip, member.ip, 40_000, 80, tcpSyn))
    const reply = frameOf(member, client, packet(member.ip, client.ip, 80, 40_000, tcpSyn | tcpAck))
    t.is(site.injectWithoutAgent(client, request)[0]?.name, member.id)
    t.is(site.injectWithoutAgent(member, reply)[0]?.name, client.id)
  }
})

test("a server's replies outlast the flow of its many observed requests", async (t) => {
  let nowMs = 1_000
  const now = () => nowMs
  const datapath = Object.assign(new MemoryDatapath({ guard: true, now }), {
    sensor: new FakeSensor(),
  })
  const site = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      plan.container(client)
      plan.container(member, { policy: { egress: [], observes: true } })
    },
    memoryWorld(datapath),
    { now },
  )
  const toClient = (source: number, port: number) =>
    frameOf(member, client, packets.udp(member.ip, client.ip, source, port))
  for (let port = 1; port <= 40; port++) site.inject(member, toClient(50_000, port))
  site.inject(client, frameOf(client, member, packets.udp(client.ip, member.ip, 40_000, 80)))
  t.is(site.inject(member, toClient(80, 40_000)).length, 1)
  nowMs += 11_000
  site.forwarder.tick()
  t.is(site.injectWithoutAgent(member, toClient(80, 40_000)).length, 1)
})

for (const [protocol, packet] of Object.entries(packets))
  for (const ct of [true, false])
    test(`a VIP's reply is not observed: ${protocol}, ${ct ? 'ct' : 'flow state'}`, async (t) => {
      const site = await Site.open(
        (plan) => {
          for (const number of [1, 2]) plan.network(number)
          plan.container(client, { policy: { ingress: [], observes: true } })
          plan.container(member)
          plan.vip(vip.ip, member, 80)
        },
        // With guards, the UDP request shares the flow of the reply, and only a sensor reports it.
        memoryWorld(new MemoryDatapath({ guard: protocol === 'tcp', ct })),
      )
      const send = (
        from: SiteEndpoint,
        to: SiteEndpoint,
        ports: [number, number],
        flags = tcpSyn,
      ) =>
        site
          .inject(from, frameOf(from, to, packet(from.ip, to.ip, ...ports, flags)))
          .map(({ name }) => name)
      t.deepEqual(send(client, vip, [40_000, 80]), [member.id])
      t.deepEqual(send(member, client, [80, 40_000], tcpSyn | tcpAck), [client.id])
      t.deepEqual(send(member, client, [50_000, 81]), [client.id])
      t.deepEqual(
        site.forwarder.takeDenials().map(({ dst, port, isObserved }) => [dst, port, isObserved]),
        [[client.ip, 81, true]],
      )
    })
