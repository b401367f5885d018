/** `midonet cluster encrypt on` under traffic, in a guest whose kernel has WireGuard. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { statusOf } from '../../lab/encryption.ts'
import { hostName, sh } from '../../lab/hosts.ts'
import { answered } from '../../lab/hosts-traffic.ts'
import {
  closeNamedHosts,
  mustType,
  remedyIn,
  startNamedHosts,
  type,
} from '../../lab/named-hosts.ts'
import { Sockets } from '../../lab/sockets.ts'
import type { Stage } from '../../lab/stage.ts'
import { markerOptions, UnderlayCapture } from '../../lab/underlay-capture.ts'
import { eventually, waitFor } from '../../wait.ts'

/** Attaches the namespace hs-sN with the address 10.1.0.N to the bridge of the same id on each host. */
async function addStation(stage: Stage, n: number): Promise<void> {
  sh(`ip netns add hs-s${n}
ip link add v-s netns ${stage.machine.name} type veth peer name eth0 netns hs-s${n}
ip -n ${stage.machine.name} link set v-s up
ip -n hs-s${n} link set eth0 up; ip -n hs-s${n} addr add 10.1.0.${n}/24 dev eth0`)
  await stage.put('bridge', { id: 'red', adminUp: true, mtu: 1450 })
  await stage.put('port', { id: `s${n}`, kind: 'bridge', bridge: 'red', adminUp: true })
  await stage.put('binding', { id: `s${n}`, host: await stage.id(), interface: 'v-s' })
}

const modeOf = (stage: Stage) => statusOf(stage).then(({ encryption }) => encryption?.mode, String)

test('one command encrypts a running cluster, and a host that was down catches up', async (t) => {
  t.timeout(1_800_000)
  const stages = await startNamedHosts(3)
  const [h1, h2, h3] = stages as [Stage, Stage, Stage]
  t.teardown(() => closeNamedHosts(stages))
  for (const [at, stage] of stages.entries()) await addStation(stage, at + 1)
  const taken = new Sockets(`/run/netns/${hostName(0)}`)
  await taken.serveDatagrams(51872)
  t.regex((await type(h1, 'midonet cluster init')).text, /cannot encrypt: WireGuard needs UDP port/)
  taken.close()
  const join = remedyIn(
    await mustType(h1, 'midonet cluster init --no-encrypt'),
    /midonet cluster join \S+/,
  )
  // The first host stays the only voter, which leaves the emulated processors to the agents.
  await mustType(
    h3,
    `nft 'table inet blocked { chain in { type filter hook input priority 0; tcp dport 7381 reject; }; }'`,
  )
  for (const stage of [h2, h3]) t.log(await mustType(stage, join))
  const ping = (n: number) =>
    h1.in('hs-s1', `busybox ping -c 1 -W 2 ${markerOptions.join(' ')} 10.1.0.${n}`)
  for (const n of [2, 3]) await eventually(t, () => ping(n), answered)
  await h3.stopAgent('TERM')
  await waitFor(
    'h3 to be down',
    async () => (await statusOf(h1)).problems.join(),
    /host h3 is down/,
  )

  const [client, server] = [new Sockets('/run/netns/hs-s1'), new Sockets('/run/netns/hs-s2')]
  t.teardown(() => [client, server].forEach((one) => void one.close()))
  await server.serve(7000)
  const talk = await client.connect('10.1.0.2', 7000)
  const echoes = { passed: 0, failed: 0, isRunning: true }
  const sending = (async () => {
    for (; echoes.isRunning; await sleep(250)) echoes[(await talk.echoes()) ? 'passed' : 'failed']++
  })()
  try {
    // The command is interrupted as soon as its request has been answered.
    const { warnings } = Object(await h2.ask('POST', '/cluster/encrypt', {}))
    t.regex(String(warnings), /host h3 is down/)
    for (const stage of [h2, h1]) await waitFor('migrate', () => modeOf(stage), 'migrate', 120_000)
    const text = await mustType(h1, 'midonet cluster encrypt on')
    t.log(text)
    t.regex(text, /only partly encrypted, because encryption is not active on h3/)
  } finally {
    echoes.isRunning = false
    await sending
  }
  t.log(echoes)
  t.is(echoes.failed, 0)

  await h3.startAgent()
  await waitFor('h3 to catch up', () => modeOf(h3), 'on', 300_000)
  t.regex(await mustType(h1, 'midonet cluster encrypt on'), /Traffic between hosts is encrypted/)
  const seen = await UnderlayCapture.during(async () => {
    for (const n of [2, 3]) await eventually(t, () => ping(n), answered)
  })
  t.like(seen, { withMarker: 0, vxlan: 0 })
  t.true(seen.wireGuard > 0)
  const status = () => type(h2, 'midonet cluster status')
  const { text } = await eventually(t, status, ({ code }) => code === 0)
  t.regex(text, /^h1 .* encrypted .*^h3 .* encrypted /ms)
})
