/**
 * The isolation suite: the traffic that must be blocked from a container with raw sockets, and the traffic
 * that must pass.
 */
import type { TestFn } from 'ava'
import { changeMac } from '../../driver/model/endpoint/endpoint.ts'
import { formatIpv6, parseMac } from '../../packet/address.ts'
import { linkLocalOf } from '../../packet/address6.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { World } from '../datapath/net.ts'
import * as build from './frames.ts'
import { ip, tcp, udp } from './frames.ts'
import { endpointAt, outside, type Plan, type Rule, Site, type SiteEndpoint } from './site.ts'

/** The endpoints of network 1. */
export const [gateway, web, db, hostile, cable] = [1, 20, 30, 10, 99].map((number) =>
  endpointAt(1, number),
) as [SiteEndpoint, SiteEndpoint, SiteEndpoint, SiteEndpoint, SiteEndpoint]
/** An endpoint on another network of the same router, and an endpoint behind a different router. */
export const [routed, unrelated] = [endpointAt(2, 10), endpointAt(4, 20)]
/** The interfaces that a world needs. */
export const interfaces = [web, db, hostile, cable, routed, unrelated, outside].map(({ id }) => id)

const families = ['ip', 'ip6'] as const
const port = (first: number) => ({ dstPorts: { is: { first, last: first } } })
const only80: Rule = ['accept', port(80)]
const allBut80: readonly Rule[] = [['drop', port(80)], ['accept']]
const linkLocal = ({ mac }: SiteEndpoint) => formatIpv6(linkLocalOf(parseMac(mac) ?? 0))

type Open = (write: (plan: Plan) => void) => Promise<Site>

/** Registers the suite for the datapath that `world` provides. */
export function testIsolation(test: TestFn, world: () => World, name = ''): void {
  const open: Open = (write) =>
    Site.open((plan) => {
      plan.network(1)
      plan.uplink()
      write(plan)
    }, world())
  const named = ((title: string, body: never) =>
    test.serial(name + title, body)) as TestFn['serial']
  for (const declare of [testSources, testExceptions, testFilters, testNetworks])
    declare(named, open)
}

function testSources(test: TestFn['serial'], open: Open): void {
  test("a container cannot send from another container's address", async (t) => {
    const site = await open((plan) => {
      for (const number of [2, 4]) plan.network(number)
      plan.group('web', only80)
      for (const member of [web, unrelated]) plan.container(member, { groups: ['web'] })
      for (const endpoint of [db, hostile, routed]) plan.container(endpoint)
    })
    for (const at of families) {
      const sends = (from: SiteEndpoint, as: SiteEndpoint) =>
        site.delivers(from, db, ip(as[at], db[at], 17, udp(5, 9)))
      t.deepEqual([sends(hostile, hostile), sends(routed, routed)], [true, true])
      for (const victim of [web, gateway, routed, unrelated])
        t.false(sends(hostile, victim), victim[at])
      t.false(sends(routed, web))
    }
    t.false(site.delivers(hostile, db, ip(hostile.ip, db.ip, 17, udp(5, 9)), [], web.mac))
    t.false(site.delivers(hostile, db, ip(linkLocal(web), linkLocal(db), 17, udp(5, 9))))
    t.true(site.drops.includes('container-spoofed-address'))
  })

  test('an address is protected from the moment that it is assigned', async (t) => {
    const site = await open((plan) => [db, hostile].map((endpoint) => plan.container(endpoint)))
    const sends = () =>
      families.map((at) => site.delivers(hostile, db, ip(web[at], db[at], 17, udp(5, 9))))
    t.deepEqual(sends(), [true, true])
    await site.change((plan) => plan.container(web))
    t.deepEqual(sends(), [false, false])
  })

  for (const groups of [[], ['web']])
    test(`a ${groups.length > 0 ? 'member' : 'container'} cannot pose as the gateway`, async (t) => {
      const site = await open((plan) => {
        plan.group('web', only80)
        plan.container(web, { groups: ['web'] })
        plan.container(hostile, { groups })
      })
      const arp = (as: SiteEndpoint, hardware = 1) =>
        build.arpReply(hostile.mac, as.ip, web.mac, web.ip, hardware)
      const advertisement = (target: string) =>
        build.neighborAdvertisement(linkLocal(hostile), web.ip6, target, hostile.mac)
      for (const honest of [arp(hostile), advertisement(hostile.ip6)])
        t.true(site.delivers(hostile, web, honest))
      const forged = [
        ...[
          arp(gateway),
          arp(gateway, 6),
          advertisement(gateway.ip6),
          advertisement(linkLocal(gateway)),
        ],
        build.routerAdvertisement(linkLocal(hostile), web.ip6),
      ]
      for (const [at, payload] of forged.entries())
        t.false(site.delivers(hostile, web, payload), `${at}`)
      t.false(site.delivers(hostile, web, arp(gateway), [0x88a8]))
    })

  test('the uplink does not translate a spoofed source', async (t) => {
    const site = await open((plan) => plan.container(hostile))
    const leaves = (src: string, dst: string) =>
      site.delivers(hostile, outside, ip(src, dst, 17, udp(5, 9)))
    t.deepEqual([leaves(hostile.ip, '192.0.2.9'), leaves(hostile.ip6, '2001:db8::9')], [true, true])
    t.deepEqual(
      [leaves('198.51.100.7', '192.0.2.9'), leaves('fd77::7', '2001:db8::9')],
      [false, false],
    )
  })

  test('a container cannot reserve the MAC address of the next container', async (t) => {
    const site = await open((plan) => plan.container(hostile))
    await site.change(({ draft }) => changeMac(draft, hostile.id, hostile.mac, web.mac))
    await t.notThrowsAsync(site.change((plan) => plan.container(web)))
  })
}

function testExceptions(test: TestFn['serial'], open: Open): void {
  const [virtualIp, virtualMac] = ['10.1.0.50', '00:00:5e:00:01:33']

  test('keepalived, a nested VM and a VPN gateway need no option', async (t) => {
    const site = await open((plan) => {
      for (const endpoint of [db, hostile]) plan.container(endpoint)
      const route = { id: 'vpn', router: 'shared', src: '0.0.0.0/0', dst: '10.8.0.0/24', weight: 1 }
      plan.draft.put('route', { ...route, action: 'port', port: 'n1:router', gateway: hostile.ip })
    })
    t.true(
      site.delivers(
        hostile,
        db,
        build.arpReply(virtualMac, virtualIp, db.mac, db.ip),
        [],
        virtualMac,
      ),
    )
    t.true(site.delivers(hostile, db, ip(virtualIp, db.ip, 17, udp(5, 9)), [], virtualMac))
    t.true(site.delivers(hostile, db, ip('10.8.0.6', db.ip, 17, udp(5, 9)), [0x8100]))
    for (const src of [virtualIp, '10.8.0.6'])
      t.true(site.delivers(hostile, outside, ip(src, '192.0.2.9', 17, udp(5, 9))), src)
  })

  test('a container on two networks uses either of its addresses on both', async (t) => {
    const site = await open((plan) => {
      plan.network(2)
      for (const endpoint of [hostile, routed]) plan.container(endpoint, { sandbox: '/netns/1' })
    })
    t.true(site.delivers(hostile, outside, ip(routed.ip, '192.0.2.9', 17, udp(5, 9))))
  })

  test('an ARP request from an address of another link is answered, but never forwarded', async (t) => {
    const site = await open((plan) => {
      plan.network(2)
      plan.group('web', only80)
      plan.container(web, { groups: ['web'] })
      for (const endpoint of [hostile, routed]) plan.container(endpoint)
    })
    const receivers = (sender: string, target: string, to = 'ff:ff:ff:ff:ff:ff', tags?: number[]) =>
      site
        .inject(web, build.ethernet(web.mac, to, build.arpRequest(web.mac, sender, target), tags))
        .map(({ name }) => name)
    for (const known of [gateway, hostile]) t.deepEqual(receivers(routed.ip, known.ip), [web.id])
    for (const flooded of [db, web, routed]) t.deepEqual(receivers(routed.ip, flooded.ip), [])
    t.deepEqual(receivers(routed.ip, hostile.ip, hostile.mac), [])
    t.deepEqual(receivers(routed.ip, hostile.ip, undefined, [0x8100]), [])
    for (const onLink of [hostile.ip, virtualIp]) t.deepEqual(receivers(onLink, gateway.ip), [])
    t.false(site.delivers(web, hostile, ip(routed.ip, hostile.ip, 17, udp(5, 9))))
    await site.change((plan) => plan.container(db))
    t.deepEqual(receivers(routed.ip, db.ip), [web.id])
  })

  test('a member uses its own and its allowed addresses, and no others', async (t) => {
    const site = await open((plan) => {
      plan.group('web', only80)
      plan.container(web, { groups: ['web'], allowed: [`${virtualIp}/32`, virtualMac] })
      plan.container(hostile, { allowed: ['any'] })
      plan.container(db)
    })
    const sends = (src: string, mac: string) =>
      site.delivers(web, db, ip(src, db.ip, 17, udp(5, 9)), [], mac)
    t.deepEqual([sends(web.ip, web.mac), sends(virtualIp, virtualMac)], [true, true])
    t.deepEqual([sends('10.1.0.51', web.mac), sends(web.ip, '02:00:00:00:00:77')], [false, false])
    t.true(site.delivers(hostile, db, build.routerAdvertisement(linkLocal(hostile), db.ip6)))
  })

  test('a DHCP server in a container serves only clients that the topology does not serve', async (t) => {
    const site = await open((plan) => [db, hostile].map((endpoint) => plan.container(endpoint)))
    const offers = () =>
      [db.mac, virtualMac].map((mac) =>
        site.delivers(hostile, db, build.dhcpOffer(hostile.ip, db.ip, mac)),
      )
    t.deepEqual(offers(), [true, true])
    await site.change(({ draft }) => {
      draft.put('dhcpSubnet', {
        id: 's',
        bridge: 'n1',
        subnet: '10.1.0.0/24',
        enabled: true,
        gateway: gateway.ip,
      })
      draft.put('dhcpHost', { id: 'd', subnet: 's', mac: db.mac, address: db.ip })
    })
    t.deepEqual(offers(), [false, true])
  })
}

function testFilters(test: TestFn['serial'], open: Open): void {
  const withRules = (rules: readonly Rule[], egress: readonly Rule[] = [['accept']]) =>
    open((plan) => {
      plan.group('web', ...rules)
      plan.group('web-out', ...egress)
      plan.container(web, { groups: ['web'] })
      plan.container(hostile)
      plan.cable(cable)
    })

  test("a packet forged from the member's address opens no port", async (t) => {
    const site = await withRules([only80])
    for (const from of [hostile, cable])
      for (const at of families)
        for (const protocol of [6, 17]) {
          const header = (src: number, dst: number) =>
            protocol === 6 ? tcp(src, dst, tcpSyn) : udp(src, dst)
          site.delivers(from, web, ip(web[at], from[at], protocol, header(22, 80)))
          t.false(site.delivers(from, web, ip(from[at], web[at], protocol, header(80, 22))))
        }
  })

  test('VLAN 0 tags do not hide a packet from rules', async (t) => {
    const site = await withRules(allBut80, allBut80)
    for (const [from, to] of [
      [cable, web],
      [hostile, web],
      [web, cable],
    ] as const) {
      const sends = (dstPort: number, tags: number[]) =>
        site.delivers(from, to, ip(from.ip, to.ip, 17, udp(5, dstPort)), tags)
      t.true(sends(81, [0x8100]))
      for (const tags of [[0x8100], [0x88a8], [0x8100, 0x8100]]) t.false(sends(80, tags), `${tags}`)
    }
  })

  test('a fragment that splits the transport header does not pass a port rule', async (t) => {
    const site = await withRules(allBut80)
    const sends = (at: 'ip' | 'ip6', dstPort: number, options: build.IpOptions) =>
      site.delivers(
        cable,
        web,
        ip(cable[at], web[at], 6, [...tcp(5, dstPort, tcpSyn), 0, 0, 0, 0], options),
      )
    for (const at of families)
      t.deepEqual(
        [sends(at, 81, { fragmentBytes: 24 }), sends(at, 80, { fragmentBytes: 8 })],
        [true, false],
      )
    t.false(sends('ip6', 80, { fragmentBytes: 8, headers: 1 }))
    t.false(sends('ip6', 80, { fragmentBytes: 8, headers: 1, padding: tcp(5, 81, tcpSyn) }))
  })

  test('a connection that predates a group is blocked, even if the server sends first', async (t) => {
    const site = await withRules([])
    for (const flags of [tcpAck, tcpSyn | tcpAck]) {
      t.true(site.delivers(web, hostile, ip(web.ip, hostile.ip, 6, tcp(22, 5000 + flags, flags))))
      t.false(site.delivers(hostile, web, ip(hostile.ip, web.ip, 6, tcp(5000 + flags, 22, tcpAck))))
    }
  })

  test('an ICMP error does not carry data past egress rules', async (t) => {
    const site = await withRules([only80], [['drop']])
    for (const at of families) {
      const request = ip(hostile[at], web[at], 17, udp(5, 80))
      t.true(site.delivers(hostile, web, request))
      t.true(site.delivers(web, hostile, build.errorQuoting(web[at], hostile[at], request)))
      t.false(site.delivers(web, cable, build.errorQuoting(web[at], cable[at], request)))
    }
  })
}

function testNetworks(test: TestFn['serial'], open: Open): void {
  for (const allowed of [undefined, ['any']]) {
    const variant = allowed ? ', also without source validation' : ''

    test(`traffic from an internal network never uses the uplink${variant}`, async (t) => {
      const site = await open((plan) => {
        plan.network(2, { 'com.docker.network.internal': true })
        plan.container(routed, allowed && { allowed })
        plan.container(db)
      })
      for (const at of families) {
        t.true(site.delivers(routed, db, ip(routed[at], db[at], 17, udp(5, 9))))
        for (const src of [routed[at], cable[at]])
          for (const dst of [outside[at], at === 'ip' ? '192.0.2.9' : '2001:db8::9'])
            t.false(site.delivers(routed, outside, ip(src, dst, 17, udp(5, 9))), `${src} to ${dst}`)
      }
    })

    test(`the gateway does not relay around enable_icc=false${variant}`, async (t) => {
      const peer = { ...endpointAt(2, 30), id: db.id }
      const site = await open((plan) => {
        plan.network(2, { 'com.docker.network.bridge.enable_icc': 'false' })
        plan.container(routed, allowed && { allowed })
        for (const endpoint of [peer, hostile]) plan.container(endpoint)
      })
      const byGateway = { ...peer, mac: endpointAt(2, 1).mac }
      for (const at of families) {
        t.true(site.delivers(hostile, peer, ip(hostile[at], peer[at], 17, udp(5, 9))))
        for (const { [at]: src } of [routed, endpointAt(2, 1), endpointAt(7, 7)])
          t.false(site.delivers(routed, byGateway, ip(src, peer[at], 17, udp(5, 9))), src)
      }
    })
  }
}
