/** `midonet cluster init` and `join` with their default encryption, in a guest whose kernel has WireGuard. */
import test from 'ava'
import { statusOf, waitForEncryption } from '../../lab/encryption.ts'
import { hostName, makeCore, makeHosts, namespace, removeNamespaces, sh } from '../../lab/hosts.ts'
import { answered } from '../../lab/hosts-traffic.ts'
import { onUnderlay, tokenIn } from '../../lab/managed-cluster.ts'
import { Stage } from '../../lab/stage.ts'
import { markerOptions, UnderlayCapture } from '../../lab/underlay-capture.ts'
import { eventually } from '../../wait.ts'

const datapath = process.env.MIDONET_TEST_DATAPATH ?? 'ebpf'
const settings = { MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock' }

/** Attaches the namespace hs-sN with the address 10.1.0.N to the bridge of the same id on each host. */
async function addStation(stage: Stage, n: number): Promise<void> {
  sh(`ip netns add hs-s${n}
ip link add v-s netns ${stage.machine.name} type veth peer name eth0 netns hs-s${n}
ip -n ${stage.machine.name} link set v-s up
ip -n hs-s${n} link set eth0 up; ip -n hs-s${n} addr add 10.1.0.${n}/24 dev eth0`)
  await stage.put('bridge', { id: 'red', adminUp: true, mtu: 1500 })
  await stage.put('port', { id: `s${n}`, kind: 'bridge', bridge: 'red', adminUp: true })
  await stage.put('binding', { id: `s${n}`, host: await stage.id(), interface: 'v-s' })
}

test('two hosts form an encrypted cluster with two commands, and bring their endpoints along', async (t) => {
  makeCore(1500)
  makeHosts({ count: 2 })
  const first = new Stage(namespace(hostName(0)), datapath, settings)
  const second = new Stage(namespace(hostName(1)), datapath, settings)
  const stages = [first, second]
  t.teardown(async () => {
    for (const stage of stages) {
      await stage.stopAgent('TERM')
      await stage.clean()
      await stage.close()
    }
    removeNamespaces()
  })
  await Promise.all(stages.map((stage) => stage.startAgent()))
  for (const [at, stage] of stages.entries()) await addStation(stage, at + 1)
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
})
