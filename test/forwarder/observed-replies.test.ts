/** Observe mode reports only what the lists would deny, and they would not deny a reply that NAT has translated. */
import test from 'ava'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp, udp } from '../isolation/frames.ts'
import { endpointAt, Site, type SiteEndpoint } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'

const [client, member] = [endpointAt(1, 2), endpointAt(2, 2)]
const vip = { ...member, ip: '10.200.0.1' }
const packets = {
  udp: (from: string, to: string, source: number, port: number) =>
    ip(from, to, 17, udp(source, port)),
  tcp: (from: string, to: string, source: number, port: number, flags: number) =>
    ip(from, to, 6, tcp(source, port, flags)),
}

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
        memoryWorld(new MemoryDatapath({ guard: true, ct })),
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
