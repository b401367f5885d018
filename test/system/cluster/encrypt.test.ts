/** `midonet cluster encrypt on` under traffic, in a guest whose kernel has WireGuard. */

import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { mustType, remedyIn, type } from '../../lab/cluster/commands.ts'
import { type Machine, makeMachines } from '../../lab/cluster/light-hosts.ts'
import { form } from '../../lab/cluster/state.ts'
import { statusOf } from '../../lab/hosts/encryption.ts'
import { answered } from '../../lab/hosts/hosts-traffic.ts'
import { markerOptions, UnderlayCapture } from '../../lab/hosts/underlay-capture.ts'
import { hostName } from '../../lab/hosts.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const modeOf = (host: Machine) =>
  statusOf(host.stage).then(({ encryption }) => encryption?.mode, String)

const ping = (from: Machine) =>
  from.stage.in('hs-s1', `busybox ping -c 1 -W 2 ${markerOptions.join(' ')} 10.1.0.2`)

/** Starts two hosts with a station on each. */
async function startHosts(t: ExecutionContext): Promise<readonly [Machine, Machine]> {
  const hosts = makeMachines(t, 2)
  await Promise.all(hosts.map(({ stage }) => stage.startAgent()))
  for (const host of hosts) await host.addStation(1450)
  return [hosts[0], hosts[1]]
}

async function formCluster(t: ExecutionContext, h1: Machine, h2: Machine): Promise<void> {
  await form([h1, h2])
  await eventually(t, () => ping(h1), answered)
}

async function checkEncrypted(t: ExecutionContext, h1: Machine): Promise<void> {
  const seen = await UnderlayCapture.during(async () => {
    await eventually(t, () => ping(h1), answered)
  })
  t.like(seen, { withMarker: 0, vxlan: 0 })
  t.true(seen.wireGuard > 0)
  const status = () => type(h1, 'midonet cluster status')
  const { text } = await eventually(t, status, ({ code }) => code === 0)
  t.regex(text, /Traffic between hosts is encrypted.*^h2 .* encrypted /ms)
}

test.serial('an interrupted and repeated command encrypts a cluster under traffic', async (t) => {
  const [h1, h2] = await startHosts(t)
  await formCluster(t, h1, h2)
  const [client, server] = [new Sockets('/run/netns/hs-s1'), new Sockets('/run/netns/hs-s2')]
  t.teardown(() => {
    for (const sockets of [client, server]) sockets.close()
  })
  await server.serve(7000)
  const talk = await client.connect('10.1.0.2', 7000)
  const echoes = { passed: 0, failed: 0, isRunning: true }
  const sending = (async () => {
    for (; echoes.isRunning; await sleep(500)) {
      // These lines appear between those of the agents, and so show which step interrupts the traffic.
      const startMs = performance.now()
      const late = setTimeout(() => console.error('an echo has waited for 3 s'), 3_000)
      // An emulated agent needs longer than this to restart, so traffic that waits for one fails.
      echoes[(await talk.echoes(undefined, 25_000)) ? 'passed' : 'failed']++
      clearTimeout(late)
      const seconds = Math.round((performance.now() - startMs) / 1_000)
      if (seconds >= 3) console.error(`the wait for an echo has ended after ${seconds} s`)
    }
  })()
  try {
    // This is the command's request, without the wait that follows it.
    t.deepEqual(await h2.stage.ask('POST', '/cluster/encrypt', {}), { warnings: [] })
    for (const host of [h2, h1]) await waitFor('the mode on', () => modeOf(host), 'on', 120_000)
    t.regex(await mustType(h1, 'midonet cluster encrypt on'), /Traffic between hosts is encrypted/)
  } finally {
    echoes.isRunning = false
    await sending
  }
  t.log(echoes)
  t.is(echoes.failed, 0)
  await checkEncrypted(t, h1)
})

test.serial('a host that is down during the command catches up', async (t) => {
  const [h1, h2] = await startHosts(t)
  const taken = new Sockets(`/run/netns/${hostName(0)}`)
  await taken.serveDatagrams(51872)
  t.regex((await type(h1, 'midonet cluster init')).text, /cannot encrypt: WireGuard needs UDP port/)
  taken.close()
  await formCluster(t, h1, h2)
  await h2.stage.stopAgent('TERM')
  const problems = async () => (await statusOf(h1.stage)).problems.join()
  await waitFor('h2 to be down', problems, /host h2 is down/)
  const clear = formatProblem({ code: 'encryption-peer-clear', host: 'h2' })
  const text = await mustType(h1, remedyIn(clear, /run (midonet [^,]+)/))
  t.regex(text, /warning: host h2 is down.*only partly encrypted.* not active on h2/s)
  await h2.stage.startAgent()
  await waitFor('h2 to catch up', () => modeOf(h2), 'on', 120_000)
  await checkEncrypted(t, h1)
})
