/**
 * The verdict on a cluster of up to three hosts through a series of faults. `midonet cluster status` and `midonet status`
 * must agree on each, and the command that they print must end it.
 */

import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import test, { type ExecutionContext } from 'ava'
import { newKey, publicKeyOf, readCredentials } from '../../../cluster/credentials.ts'
import { generateKey } from '../../../cluster/encryption/key.ts'
import { openHostStore } from '../../../cluster/host-store.ts'
import { clusterFiles, tlsFilesOf } from '../../../cluster/membership.ts'
import { callHost } from '../../../cluster/protocol.ts'
import { put } from '../../../cluster/registry.ts'
import { withCluster } from '../../../cluster/settings.ts'
import { parseToken } from '../../../cluster/token.ts'
import { readSettings } from '../../../core/settings.ts'
import { hasWireGuard } from '../../../datapath/linux/wireguard.ts'
import type { Status } from '../../../diagnostics/status/status.ts'
import { formatProblem } from '../../../problems/index.ts'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { block, mustType, remedyIn, type } from '../../lab/cluster/commands.ts'
import { closeMachines, type Machine, openMachines } from '../../lab/cluster/light-hosts.ts'
import { clusterOf, settle } from '../../lab/cluster/state.ts'
import { hostName, underlayOf } from '../../lab/hosts.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const slowMs = 120_000
let hosts: readonly Machine[] = []
let [h1, h2, h3] = hosts as [Machine, Machine, Machine]
let hasFailed = false

test.before(async (t) => {
  t.timeout(300_000)
  hosts = openMachines(3, { pathProbe: 25_000 })
  await Promise.all(hosts.map(({ stage }) => stage.startAgent()))
  ;[h1, h2, h3] = hosts as [Machine, Machine, Machine]
})

test.beforeEach((t) => {
  t.timeout(600_000)
  if (hasFailed) throw new Error('each test continues from the previous one, which has failed')
})

test.afterEach.always((t) => {
  hasFailed ||= !t.passed
})

test.after.always(() => closeMachines(hosts))

const checkCluster = (host: Machine) => clusterOf(host, true)

/** Waits until a host has exactly these problems, checks that both commands say so, and returns the text. */
async function verdict(t: ExecutionContext, host: Machine, ...codes: string[]): Promise<string> {
  const read = async () => (await checkCluster(host))?.problems.map(({ code }): string => code)
  await eventually(t, read, codes, slowMs)
  const { code, text } = await type(host, 'midonet cluster status')
  t.is(code, Number(codes.length > 0), text)
  const { problemDetails = [] } = (await host.stage.ask('GET', '/status?check=true')) as Status
  t.deepEqual(
    problemDetails.map((problem) => problem.code),
    codes,
  )
  return text
}

async function metric(host: Machine, name: string): Promise<number> {
  const url = `--unix-socket ${host.stage.dir}/run/agent.sock http://agent/metrics`
  const text = await mustType(host, `curl -s ${url}`)
  return Number(new RegExp(`^midonet_cluster_${name} (.*)`, 'm').exec(text)?.[1])
}

async function joinLine(): Promise<string> {
  return remedyIn(await mustType(h1, 'midonet cluster token'), /midonet cluster join \S+/)
}

const etcdOf = (host: Machine) => readFileSync(`${host.stage.dir}/run/etcd.pid`, 'utf8')

function signalEtcd(host: Machine, signal: string): Promise<string> {
  return mustType(host, `kill -${signal} ${etcdOf(host)}`)
}

async function untilThreeVoters(): Promise<void> {
  for (const host of hosts) await settle(host, 3)
}

test.serial('a single host says how to create a cluster, and then how to back it up', async (t) => {
  const single = await mustType(h1, 'midonet cluster status')
  t.is(await metric(h1, 'quorum'), Number.NaN)
  t.regex((await type(h1, 'midonet cluster encrypt on')).text, /not in a cluster/)
  await mustType(h1, `${remedyIn(single, /midonet cluster init/)} --no-encrypt`)
  const text = await verdict(t, h1)
  t.regex(text, /1 host and 1 voter\. Traffic between hosts is not encrypted/)
  await mustType(
    h1,
    remedyIn(text, /midonet cluster backup FILE/).replace('FILE', `${h1.stage.dir}/b`),
  )
  const age = () => metric(h1, 'snapshot_age_seconds')
  await eventually(t, age, (seconds) => seconds >= 0 && seconds < 600)
})

test.serial('the only voter restores its snapshot when its data is damaged', async (t) => {
  await signalEtcd(h1, 'STOP')
  const files = `find ${h1.stage.dir}/state/cluster -name '*.wal' -o -name db`
  await mustType(h1, `for file in $(${files}); do yes | head -c 65536 >$file; done`)
  await signalEtcd(h1, 'KILL')
  const read = async () => (await type(h1, 'midonet cluster status')).text
  const text = await eventually(t, read, /no quorum.*which is the only voter/, slowMs)
  // Once the agent has recognized the damage, its remedy comes first, and has the option.
  await mustType(h1, remedyIn(text, /midonet cluster restore (?:--force )?\S+/))
  await verdict(t, h1)
})

test.serial('join succeeds with a closed UDP port, and names it', async (t) => {
  const open = await block(h2, 'udp dport 4789')
  const warning = await mustType(h2, await joinLine())
  t.regex(warning, /warning: this host has joined, but .* tunnel to h1.* allow UDP 4789/)
  t.is((await type(h2, remedyIn(warning, /check with: (.*)/))).code, 1)
  t.regex(await verdict(t, h1, 'host-unreachable'), /^h2 .* alive +down .*allow UDP 4789/ms)
  await open()
  t.regex(await mustType(h1, 'midonet cluster status'), /^h2 .* alive +up /m)
  t.regex(await verdict(t, h2), /h1 is the only voter.* midonet cluster recover on h2/)
  t.is(await metric(h2, 'snapshot_age_seconds'), Number.NaN)
})

test.serial('a tunnel that has just failed fails the next command', async (t) => {
  const open = await block(h2, 'udp dport 4789')
  t.like(await type(h1, 'midonet cluster status'), { code: 1 })
  t.regex(await mustType(h2, 'midonet status'), /PROBLEM host h1 is unreachable/)
  await open()
  for (const host of [h1, h2]) await verdict(t, host)
})

test.serial('failed new connections do not count as a lost quorum', async (t) => {
  const open = await block(h1, `ip saddr ${underlayOf(1)} tcp dport 7379 tcp flags syn`)
  const text = await mustType(h2, 'midonet cluster status')
  await open()
  t.regex(text, /^h1 .* voter +alive +up +unknown$/m)
})

test.serial('a lost address is not blamed on a setting', async (t) => {
  const address = `${underlayOf(1)}/24 dev under0`
  await mustType(h2, `ip address delete ${address}`)
  const read = async () =>
    (await checkCluster(h2))?.problems.map(({ message }) => message).join('\n')
  const text = await eventually(t, read, (all) => /midonet cluster address/.test(all ?? ''))
  t.notRegex(text ?? '', /MIDONET_UNDERLAY/)
  await mustType(h2, `ip address add ${address}`)
  for (const host of [h2, h1]) await verdict(t, host)
})

test.serial('encrypt checks all hosts, and changes nothing if one is unfit', async (t) => {
  const sockets = new Sockets(`/run/netns/${hostName(1)}`)
  t.teardown(() => sockets.close())
  await sockets.serveDatagrams(51872)
  await mustType(h1, 'ip route add 198.18.0.0/15 dev under0')
  const { code, text } = await type(h1, 'midonet cluster encrypt on')
  await mustType(h1, 'ip route delete 198.18.0.0/15')
  t.is(code, 1)
  t.regex(text, /nothing was changed.*host h1: the inner subnet.*host h2: WireGuard needs UDP/s)
  t.is(/host h2: its kernel has no WireGuard/.test(text), !hasWireGuard())
  t.regex(await mustType(h2, remedyIn(text, /ss -lunp '.*'/)), new RegExp(`pid=${process.pid}`))
  t.regex((await type(h1, 'midonet cluster encrypt off')).text, /choices are on/)
  t.regex(await verdict(t, h1), /is not encrypted/)
})

test.serial('a host that is down can be removed, and can leave and join again', async (t) => {
  await h2.stage.stopAgent('TERM')
  const text = await verdict(t, h1, 'cluster-agent-down')
  await mustType(h1, remedyIn(text, /midonet host remove \S+/))
  await verdict(t, h1)
  await h2.stage.startAgent()
  const read = () => type(h2, 'midonet cluster status')
  const removed = await eventually(t, read, (verdict) => /was removed/.test(verdict.text), slowMs)
  t.is(removed.code, 1)
  await mustType(h2, remedyIn(removed.text, /midonet cluster leave/))
  t.regex(await mustType(h2, await joinLine()), /checked the tunnels/)
  for (const host of [h1, h2]) await verdict(t, host)
})

test.serial(
  'a host whose join is unfinished is listed, and one whose join has failed is not',
  async (t) => {
    for (const host of [h1, h3]) await mustType(host, "midonet cli -e 'bridge create name lan'")
    const join = await joinLine()
    // This is all that the cluster sees of a host that loses power after its admission.
    const { id, secret } = parseToken(join.split(' ').at(-1) ?? '')
    const place = { host: await h3.stage.id(), name: 'h3', address: underlayOf(2) }
    const request = {
      token: { id, secret },
      ...place,
      publicKey: publicKeyOf(newKey()),
      hasWireGuard: false,
    }
    const { ca } = readCredentials(clusterFiles(`${h1.stage.dir}/state`))
    await callHost(underlayOf(0), 'join', request, { ca })
    t.regex(await verdict(t, h1), /has 2 hosts.*^h3 +\S+ +joining/ms)
    const { text } = await type(h3, join)
    t.notRegex((await type(h1, 'midonet cluster status')).text, /joining/)
    await mustType(h3, remedyIn(text, /midonet cli -e '.*'/))
    await mustType(h3, join)
    await untilThreeVoters()
    t.notRegex(await verdict(t, h1), /joining/)
    t.deepEqual(
      await Promise.all(['voters', 'voters_working'].map((name) => metric(h1, name))),
      [3, 3],
    )
  },
)

test.serial(
  'an etcd that hangs fails the next command on its host and on the others',
  async (t) => {
    const follower = (await checkCluster(h1))?.hosts.find((host) => !host.isLeader && !host.isLocal)
    const host = follower?.name === 'h2' ? h2 : h3
    await signalEtcd(host, 'STOP')
    const [here, there] = await Promise.all(
      [h1, host].map((on) => type(on, 'midonet cluster status')),
    )
    await signalEtcd(host, 'CONT')
    t.deepEqual([here?.code, there?.code], [1, 1])
    t.regex(here?.text ?? '', new RegExp(`voter ${follower?.name} `))
    t.regex(there?.text ?? '', /the etcd of this host does not take part/)
    for (const machine of hosts) await verdict(t, machine)
  },
)

test.serial('without a quorum, the advice works on the host that prints it', async (t) => {
  await Promise.all([h2, h3].map((host) => host.kill()))
  // Nothing but the agent itself looks at the cluster until the metric changes.
  await eventually(t, () => metric(h1, 'quorum'), 0, slowMs)
  const text = await verdict(t, h1, 'store-unreachable', 'cluster-no-quorum')
  t.regex(text, /cannot reach the voters h2, h3/)
  await mustType(h1, remedyIn(text, /midonet cluster recover/))
  await Promise.all([h2, h3].map((host) => host.stage.startAgent()))
  await untilThreeVoters()
  await verdict(t, h1)
  t.is(await metric(h1, 'quorum'), 1)
})

test.serial('a voter that is down shows in the metrics, and can be removed', async (t) => {
  await h3.kill()
  await eventually(t, () => metric(h1, 'voters_working'), 2, slowMs)
  const text = await verdict(t, h1, 'cluster-voter-down')
  const before = etcdOf(h1)
  await mustType(h1, remedyIn(text, /midonet host remove \S+/))
  await waitFor('one voter', async () => (await checkCluster(h1))?.voters, 1, slowMs)
  // The restart that ends the connections of the removed host briefly leaves a single voter without a store.
  const isRestarted = async () =>
    ![before, ''].includes(await readFile(`${h1.stage.dir}/run/etcd.pid`, 'utf8').catch(() => ''))
  await waitFor('the restart of etcd', isRestarted, true, slowMs)
  await verdict(t, h1)
})

test.serial(
  'the commands of the messages about a restore and an address in use work',
  async (t) => {
    const lost = formatProblem({ code: 'security-group-lost', container: 'db', group: 'back end' })
    await mustType(h1, remedyIn(lost, /midonet cli -e '.*'/))
    t.like(await h1.stage.ask('GET', '/v1/chain'), [{ name: 'back end' }])
    const other = { host: 'h2', id: await h2.stage.id(), address: underlayOf(0), isSetting: false }
    const taken = formatProblem({ code: 'underlay-address-taken', ...other })
    t.notRegex(taken, /MIDONET_UNDERLAY/)
    const apart = formatProblem({ code: 'cluster-no-tunnel', host: 'h2' })
    t.regex(await mustType(h1, remedyIn(apart, /midonet host list/)), /ZONES.*^.*h2 .* default/ms)
    const replaced = remedyIn(formatProblem({ code: 'host-replaced', ...other }), /run: (.*)/)
    t.regex((await type(h1, replaced)).text, /the agent of host h2 is running/)
    t.regex(await mustType(h1, remedyIn(taken, /run: (.*)/)), /removed host h2/)
    t.regex(await mustType(h1, replaced), /removed host h2/)
  },
)

test.serial(
  'a host follows the rollout of the encryption that another one has begun',
  async (t) => {
    // The test writes what that host would write, so that this step needs no WireGuard.
    const stateDir = `${h1.stage.dir}/state`
    const endpoints = [`${underlayOf(0)}:7379`]
    const client = new EtcdClient({ ...tlsFilesOf(clusterFiles(stateDir)), endpoints })
    t.teardown(() => client.close())
    await client.txn([], [put('setting', { id: 'encrypt', value: 1 })])
    const store = await openHostStore(withCluster({ ...readSettings({}), stateDir }), undefined)
    t.teardown(() => store.close())
    const key = { address: '198.19.128.9/20', endpoint: `${underlayOf(8)}:51872` }
    await store.transact((draft) => {
      draft.put('host', { id: 'other', name: 'other' })
      draft.put('hostKey', {
        id: 'other',
        publicKey: generateKey().publicKey,
        mode: 'migrate',
        ...key,
      })
    })
    const mode = async () =>
      Object(await h1.stage.ask('GET', '/status').catch(String)).encryption?.mode
    await eventually(t, mode, 'migrate', slowMs)
  },
)
