/** Hosts that must encrypt, by their setting or by default. They run on this machine's kernel, which may lack WireGuard. */
import test from 'ava'
import { hasWireGuard } from '../../../datapath/linux/wireguard.ts'
import { problemCodes } from '../../lab/hosts/encryption.ts'
import { answered, ping } from '../../lab/hosts/hosts-traffic.ts'
import { addressOf, furnishHosts, stationOf } from '../../lab/hosts/hosts-world.ts'
import { markerOptions, UnderlayCapture } from '../../lab/hosts/underlay-capture.ts'
import { Hosts, underlayOf } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

const [b = '', d = ''] = ['b', 'd'].map(stationOf).map(addressOf)

test.serial(
  'a host that cannot encrypt sends nothing in any zone, serves local traffic and reports why',
  async (t) => {
    const hosts = await Hosts.open({ count: 2 })
    t.teardown(() => hosts.close())
    await furnishHosts(hosts, 1450, ['a', 'b', 'd'].map(stationOf))
    // The agent leaves the default zone, but not a zone that a user has made.
    await hosts.put(
      ['tunnelZone', { id: 'own', encapsulation: 'vxlan' }],
      ...hosts.ids.map((host, at) => {
        return [
          'zoneMember',
          { id: `own_${host}`, zone: 'own', host, address: underlayOf(at) },
        ] as const
      }),
    )
    const send = () =>
      hosts.in('a', `busybox ping -c 3 -i 0.2 -W 1 ${markerOptions.join(' ')} ${b}`)
    t.true((await UnderlayCapture.during(send)).withMarker > 0)
    const first = hosts.stage(0)
    await first.restartAgent({ MIDONET_ENCRYPT: 'on' })
    await hosts.synchronize()
    const seen = await UnderlayCapture.during(async () =>
      t.regex(await send(), / 0 packets received/),
    )
    t.is(seen.withMarker, 0)
    t.regex(await ping(hosts, 'a', d), answered)
    const code = hasWireGuard() ? 'encryption-peer-without-key' : 'encryption-unsupported'
    await eventually(t, async () => (await problemCodes(first)).includes(code), true)
    t.regex(await first.cli('doctor'), /^PROBLEM +encryption +.*WireGuard/m)
    t.regex(await first.cli('status'), /^encryption on, 0 of 1 other hosts encrypted$/m)
    const zones = async () => JSON.stringify(await first.ask('GET', '/v1/zoneMember'))
    await eventually(t, zones, (text) => !text.includes(`default_${hosts.ids[0]}`))
    t.regex(await hosts.stage(1).cli('host', 'rotate-key'), /this host does not encrypt/)

    await first.restartAgent({ MIDONET_ENCRYPT: 'off' })
    await eventually(t, () => ping(hosts, 'a', b, { waitS: 1 }), answered)
    await eventually(
      t,
      () => first.sh('ip link; ip route'),
      (text) => !/mt-wg|unreachable/.test(text),
    )
  },
)

test.serial(
  'a new cluster sends in the clear only with off, and keeps such tunnels until the operator chooses',
  async (t) => {
    const hosts = await Hosts.open({ count: 2, settings: { MIDONET_ENCRYPT: '' } })
    t.teardown(() => hosts.close())
    await furnishHosts(hosts, 1390, ['a', 'b'].map(stationOf))
    const [first, second] = [hosts.stage(0), hosts.stage(1)]
    const send = () =>
      hosts.in('a', `busybox ping -c 3 -i 0.2 -W 1 ${markerOptions.join(' ')} ${b}`)
    t.like(await UnderlayCapture.during(send), { withMarker: 0, vxlan: 0 })
    await eventually(t, () => problemCodes(first), hasWireGuard() ? [] : ['encryption-unsupported'])

    await first.restartAgent({ MIDONET_ENCRYPT: 'off' })
    await second.restartAgent()
    await hosts.synchronize()
    t.like(await UnderlayCapture.during(send), { withMarker: 0, vxlan: 0 })
    t.true((await problemCodes(second)).includes('encryption-not-chosen'))

    await second.restartAgent({ MIDONET_ENCRYPT: 'off' })
    await eventually(t, () => ping(hosts, 'a', b, { waitS: 1 }), answered)
    await eventually(t, () => problemCodes(first), [])

    // This is the store of a release that did not encrypt by default.
    await first.restartAgent({ MIDONET_ENCRYPT: '' })
    await hosts.synchronize()
    t.regex(await ping(hosts, 'a', b), answered)
    t.deepEqual(await problemCodes(first), ['encryption-not-chosen'])
    t.regex(await first.cli('status'), /^PROBLEM .*MIDONET_ENCRYPT=migrate/m)
  },
)
