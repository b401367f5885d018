/** The default encryption of `midonet cluster` and of an own etcd, in a guest whose kernel has WireGuard. */
import test from 'ava'
import { makeMachines } from '../../lab/cluster/light-hosts.ts'
import { onUnderlay, tokenIn } from '../../lab/cluster/state.ts'
import { problemCodes, statusOf, waitForEncryption } from '../../lab/hosts/encryption.ts'
import { answered } from '../../lab/hosts/hosts-traffic.ts'
import { addressOf, furnishHosts, stationOf } from '../../lab/hosts/hosts-world.ts'
import { markerOptions, UnderlayCapture } from '../../lab/hosts/underlay-capture.ts'
import { Hosts } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

test.serial(
  'two hosts form an encrypted cluster with two commands, and bring their endpoints along',
  async (t) => {
    const hosts = makeMachines(t, 2)
    const [{ stage: first }, { stage: second }] = hosts
    const stages = [first, second]
    await Promise.all(stages.map((stage) => stage.startAgent()))
    for (const host of hosts) await host.addStation(1500)
    const ping = (words: string) => first.in('hs-s1', `busybox ping -c 1 -W 2 ${words} 10.1.0.2`)
    const seen = await UnderlayCapture.during(async () => {
      const output = await first.cli('cluster', 'init', ...onUnderlay)
      t.regex(output, /Traffic between hosts is encrypted/)
      t.notRegex(await second.cli('cluster', 'join', tokenIn(output)), /\(status \d+\)/)
      await waitForEncryption(stages)
      await eventually(t, () => ping(markerOptions.join(' ')), answered)
      // The endpoints have an MTU of 1500, so the first large packet teaches each of them the path MTU.
      await eventually(t, () => ping(`-s 1472 ${markerOptions.join(' ')}`), answered)
    })
    t.like(seen, { withMarker: 0, vxlan: 0, fragments: 0 })
    t.true(seen.wireGuard > 0)
    for (const stage of stages)
      t.like((await statusOf(stage)).encryption, { mode: 'on', mtu: 1390, warnings: [] })
  },
)

test.serial('two hosts on an own etcd encrypt without a setting', async (t) => {
  const settings = { MIDONET_ENCRYPT: '', MIDONET_TEST_TIMERS: 'lease=30000' }
  const hosts = await Hosts.open({ count: 2, startsInTurn: true, settings })
  t.teardown(() => hosts.close())
  const ping = `busybox ping -c 1 -W 2 ${markerOptions.join(' ')} ${addressOf(stationOf('b'))}`
  const seen = await UnderlayCapture.during(async () => {
    await furnishHosts(hosts, 1390, ['a', 'b'].map(stationOf))
    await eventually(t, () => hosts.in('a', ping), answered)
  })
  t.like(seen, { withMarker: 0, vxlan: 0 })
  t.true(seen.wireGuard > 0)
  for (const stage of hosts.stages) {
    t.like((await statusOf(stage)).encryption, { mode: 'on', mtu: 1390 })
    await eventually(t, () => problemCodes(stage), [])
  }
})
