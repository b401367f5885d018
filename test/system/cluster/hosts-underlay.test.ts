/** Two hosts on an IPv6 underlay with an MTU of 9000. */
import test from 'ava'
import { answered, ping, sendTcp, serveTcp } from '../../lab/hosts/hosts-traffic.ts'
import { address6Of, addressOf, furnishHosts, type Station } from '../../lab/hosts/hosts-world.ts'
import { Hosts } from '../../lab/hosts.ts'

/** 9000 less IPv6, UDP, VXLAN and the inner Ethernet header. */
const mtu = 8930
const a: Station = { name: 'a', host: 0, bridge: 'red', n: 2 }
const b: Station = { name: 'b', host: 1, bridge: 'red', n: 3 }
const e: Station = { name: 'e', host: 1, bridge: 'blue', n: 6 }
let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open({ count: 2, mtu: 9000, family: 6 })
  await furnishHosts(hosts, mtu, [a, b, e])
})

test.after.always(async () => {
  await hosts?.close()
})

test.serial("the zone's members have IPv6 addresses", async (t) => {
  const said = JSON.stringify(await hosts.stage(0).ask('GET', '/v1/zoneMember'))
  t.regex(said, /"address":"fd77::1"/)
  t.regex(said, /"address":"fd77::2"/)
})

test.serial('endpoints reach each other with packets up to the MTU', async (t) => {
  for (const to of [b, e])
    for (const [address, header] of [
      [addressOf(to), 28],
      [address6Of(to), 48],
    ] as const)
      for (const size of [56, mtu - header])
        t.regex(await ping(hosts, 'a', address, { size }), answered, `${size} bytes to ${address}`)
})

test.serial('TCP works in both directions', async (t) => {
  for (const { name } of [a, e]) await serveTcp(hosts, name)
  for (const [from, to] of [
    [a, e],
    [e, a],
  ] as const) {
    t.is(
      await sendTcp(hosts, from.name, addressOf(to), 3_000_000),
      `from ${addressOf(from)} got 3000000\n`,
    )
  }
})
