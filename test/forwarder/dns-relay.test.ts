/** The path between the DNS proxy and a container's own server. test/system/policy/dns-paths.test.ts has real ones. */
import test from 'ava'
import { formatIp, formatMac } from '../../packet/address.ts'
import { aliasOf } from '../../topology/metadata.ts'
import { dnsProxyMac, dnsProxyPortId, relayPorts } from '../../topology/policy/dns-proxy.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { arpRequest, ethernet, ip, udp } from '../isolation/frames.ts'
import { outside, Site } from '../isolation/site.ts'
import { cable, hostile } from '../isolation/suite.ts'
import { far, frameOf } from '../isolation/talk.ts'

const [server, tunnelKey] = ['44.1.9.4', 7]
const proxy = { ...outside, id: 'proxy', mac: formatMac(dnsProxyMac) }
const { first } = relayPorts

async function start(guard: boolean) {
  const site = await Site.open(
    (plan) => {
      plan.network(1)
      plan.uplink()
      plan.container(hostile, { policy: { egress: ['a.example:80'] } })
      plan.cable(cable)
      const { draft } = plan
      const host = draft.get('binding', hostile.id)?.host ?? ''
      const id = dnsProxyPortId(host)
      draft.put('binding', { id: hostile.id, host, interface: hostile.id, tunnelKey })
      draft.put('bridge', { id, adminUp: true })
      draft.put('port', { id, kind: 'bridge', bridge: id, adminUp: true })
      draft.put('binding', { id, host, interface: proxy.id })
    },
    memoryWorld(new MemoryDatapath({ guard })),
  )
  const receivers = (from: typeof proxy, frame: Uint8Array) =>
    site.inject(from, frame).map(({ name }) => name)
  const alias = formatIp(aliasOf(tunnelKey, 0))
  return {
    site,
    query: (dst = server, port = 53) =>
      receivers(proxy, ethernet(proxy.mac, proxy.mac, ip(alias, dst, 17, udp(first, port)))),
    reply: (src = server, srcPort = 53, port: number = first) =>
      receivers(far(src), frameOf(far(src), hostile, ip(src, hostile.ip, 17, udp(srcPort, port)))),
  }
}

for (const guard of [true, false])
  test(`the proxy reaches only a container's own server, ${guard ? 'with' : 'without'} guards`, async (t) => {
    const { site, query, reply } = await start(guard)
    t.deepEqual([query(), reply()], [[], [hostile.id]])
    site.forwarder.setDnsServers(new Map([[hostile.id, [server]]]))
    // The flows of the other packets must not take the reply.
    const others = [reply('44.1.9.5'), reply(server, 54), reply(server, 53, first - 1)]
    t.deepEqual(others, [[hostile.id], [hostile.id], [hostile.id]])
    t.deepEqual([query(), reply()], [[outside.id], [proxy.id]])
    t.deepEqual([query('44.1.9.5'), query(server, 80)], [[], []])
    t.deepEqual(site.forwarder.status().problems, [])
    site.forwarder.setDnsServers(new Map())
    t.deepEqual([query(), reply()], [[], [hostile.id]])
  })

test('a neighbor that announces the address of an external server gets no query', async (t) => {
  const { site, query } = await start(true)
  site.forwarder.setDnsServers(new Map([[hostile.id, [server]]]))
  const announcement = arpRequest(cable.mac, server, server)
  site.inject(cable, ethernet(cable.mac, 'ff:ff:ff:ff:ff:ff', announcement))
  t.deepEqual(query(), [outside.id])
})
