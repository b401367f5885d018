/** The etcd of a cluster with one voter: its privileges, its files and its restarts. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { put } from '../../../cluster/registry.ts'
import { block, must, mustType, obey } from '../../lab/cluster/commands.ts'
import { killServices, startMachines } from '../../lab/cluster/docker-hosts.ts'
import {
  assertUnprivileged,
  canWrite,
  clusterDir,
  connectAs,
  dataOf,
  etcdPid,
  installSlowDisk,
  installSlowStart,
  startSingleHosts,
  startVoters,
  stateDir,
} from '../../lab/cluster/etcd.ts'
import { clusterOf, form, problemsOf, waitForProblem } from '../../lab/cluster/state.ts'
import { eventually, waitFor } from '../../wait.ts'

const isOther = (before: string) => (pid: string) => pid !== '' && pid !== before

test.serial('a host with a slow disk creates a cluster and a token', async (t) => {
  const founder = (await startSingleHosts(t, 1))(1)
  installSlowDisk(founder, 1_500)
  await form([founder])
  t.regex(await must(founder, 'cluster', 'token', '-q'), /^mn1_/)
})

test.serial('an etcd that the kernel is still loading counts as running', async (t) => {
  const founder = (await startSingleHosts(t, 1))(1)
  installSlowStart(founder)
  await form([founder])
  await eventually(t, () => problemsOf(founder), {})
})

test.serial('etcd can use its data, and nothing else of the state directory', async (t) => {
  const one = (await startVoters(t, 1))(1)
  await assertUnprivileged(t, one)
  const snapshot = await waitFor(
    'a snapshot',
    async () => (await clusterOf(one))?.lastSnapshot?.path ?? '',
    /json$/,
  )
  const pid = await etcdPid(one)
  const asEtcd = `setpriv --reuid $(stat -c %u /proc/${pid}) --regid $(stat -c %g /proc/${pid}) --clear-groups`
  const can = async (script: string) =>
    (await one.run('sh', '-c', `${asEtcd} sh -c '${script}'`)).code === 0
  const [data, tls, program] = [3, 4, 5].map((fd) => `/proc/${pid}/fd/${fd}`)
  t.true(await can(`cat ${data}/member/snap/db ${tls}/host.key`))
  t.is(await mustType(one, `ls ${tls}/ | xargs`), 'ca.crt host.crt host.key revoked.crl')
  const closed = [`${clusterDir}/ca.key`, snapshot, `${stateDir}/host-id`, `${data}/../ca.key`]
  for (const path of [...closed, `${data}/../../host-id`, `${program}/../..${stateDir}/host-id`]) {
    await mustType(one, `test -r ${path}`)
    t.false(await can(`cat ${path}`), path)
  }
  for (const script of [
    `ls ${stateDir}`,
    `ls ${data}/..`,
    `: >>${tls}/revoked.crl`,
    `rm -f ${tls}/ca.crt`,
    ': >>/run/midonet/etcd.pid',
    'test -w /run/midonet/agent.sock',
    'kill -0 $(cat /run/midonet/agent.pid)',
    'ip link add made type bridge',
  ])
    t.false(await can(script), script)
  t.notRegex(await mustType(one, `ls -l /proc/${pid}/fd`), /replica|store|ca\.key|bpf/)

  // The agent must not give away the target of a link that etcd has made.
  t.true(await can(`ln -s ${clusterDir}/ca.key ${data}/key; ln -s ${clusterDir} ${data}/all`))
  await mustType(one, `kill -KILL ${pid}`)
  await eventually(t, () => etcdPid(one), isOther(pid))
  t.is(await mustType(one, `stat -c %u ${clusterDir} ${clusterDir}/ca.key | xargs`), '0 0')
})

test.serial(
  'etcd gets a renewed certificate, and restarts for a new authority or address',
  async (t) => {
    const one = (await startVoters(t, 1, { periods: { certificate: 20_000 } }))(1)
    const first = await etcdPid(one)
    const served = () =>
      mustType(
        one,
        'openssl s_client -connect 192.168.77.1:7379 2>&1 </dev/null | grep NotAfter | head -n 1',
      )
    const before = await served()
    t.regex(before, /NotAfter/)
    await eventually(t, served, (now) => now !== before)
    t.is(await etcdPid(one), first)

    // A learner has no key of the authority either.
    await mustType(one, `cd ${clusterDir}; rm ca.key revoked.crl; echo >>ca.crt`)
    const second = await eventually(t, () => etcdPid(one), isOther(first))
    await eventually(t, served, /NotAfter/)

    await one.stopAgent()
    await mustType(one, `sed -i 's/^{/{"advertised":"192.168.77.99",/' ${clusterDir}/cluster.json`)
    await one.startAgent()
    t.not(await etcdPid(one), second)
    t.regex(await mustType(one, 'pgrep -xa etcd'), /--advertise-client-urls=https:..192.168.77.99:/)
  },
)

test.serial(
  'a removed host loses its open connection, after one restart that waits for a join',
  async (t) => {
    const at = await startVoters(t, 2)
    const [one, own, removed] = [at(1), connectAs(t, at(1), 1), connectAs(t, at(2), 1)]
    t.true(await canWrite(removed))
    const first = await etcdPid(one)
    const joining = {
      id: '00000000-0000-0000-0000-000000000000',
      name: 'h9',
      address: '192.168.77.9',
      serial: '4'.repeat(32),
      state: 'joining',
    } as const
    await own.txn([], [put('host', { ...joining, sinceMs: Date.now() })])
    await must(one, 'host', 'remove', '--force', 'h2')
    await eventually(t, () => canWrite(connectAs(t, at(2), 1)), false)
    // Only the files know of the pending restart now.
    await one.stopAgent('KILL')
    await one.startAgent()
    await sleep(10_000)
    t.is(await etcdPid(one), first)
    t.true(await canWrite(removed))

    await own.txn([], [put('host', { ...joining, sinceMs: Date.now() - 60_000 })])
    const second = await eventually(t, () => etcdPid(one), isOther(first))
    await eventually(t, () => canWrite(own), true)
    t.false(await canWrite(removed))
    await one.stopAgent()
    await one.startAgent()
    await sleep(8_000)
    t.is(await etcdPid(one), second)
    t.deepEqual(await problemsOf(one), {})
  },
)

test.serial(
  'a name, a subnet and an address that Docker releases during a short outage are free after it',
  async (t) => {
    const one = (await startMachines(1)).closeAfter(t).engine(0)
    await form([one])
    await one.mustDocker('network', 'create', '-d', 'midonet', 'plain')
    await must(one, 'network', 'create', 'narrow', '--subnet', '10.6.0.0/24')
    await must(one, 'network', 'create', 'kept', '--subnet', '10.7.0.0/24')
    const start = () => one.sleeper('web', 'kept', '--ip', '10.7.0.9', '-p', '8080:80')
    await start()

    const unblock = await block(one, 'tcp dport 7379')
    await waitForProblem(one, 'store-unreachable')
    // Every transaction outlasts the first 2 seconds of an outage.
    await sleep(2_000)
    await Promise.all([
      one.mustDocker('network', 'rm', 'plain'),
      one.mustDocker('network', 'rm', 'narrow'),
      one.mustDocker('rm', '--force', 'web'),
      sleep(2_000).then(unblock),
    ])

    const results = await Promise.allSettled([
      must(one, 'network', 'create', 'plain'),
      must(one, 'network', 'create', 'wide', '--subnet', '10.6.0.0/16'),
      start(),
    ])
    t.deepEqual(
      results.filter(({ status }) => status === 'rejected'),
      [],
    )
    await eventually(t, () => problemsOf(one), {})
  },
)

test.serial(
  'the only voter returns to its snapshot after its data is lost or damaged',
  async (t) => {
    const one = (await startVoters(t, 1, { periods: { snapshot: 2_000 } }))(1)
    await must(one, 'cli', '-e', 'chain create name kept')
    const hasChain = async () =>
      (await one.run('grep', '-q', 'kept', (await clusterOf(one))?.lastSnapshot?.path ?? ''))
        .code === 0
    for (const script of [
      'rm -r member',
      'dd if=/dev/urandom of=member/snap/db bs=4k count=8 conv=notrunc',
    ]) {
      await waitFor('a snapshot with the chain', hasChain, true)
      await killServices(one)
      await mustType(one, `cd ${dataOf(one)}; ${script}`)
      await one.startAgent()
      const message = await waitForProblem(one, 'cluster-data-lost')
      t.regex((await one.midonet('cluster', 'replace-voter', 'h1')).stderr, /no quorum without h1/)
      await obey(one, message)
      await eventually(t, () => problemsOf(one), {})
      t.regex(await must(one, 'cli', '-e', 'chain list'), /kept/)
      await assertUnprivileged(t, one)
    }
  },
)
