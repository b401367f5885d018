/** Copies of a member, new addresses, and hosts behind 1:1 NAT. Each printed remedy is run. */
import test from 'ava'
import { parseToken } from '../../../cluster/token.ts'
import { block, must, mustType, obey, outputOf } from '../../lab/cluster/commands.ts'
import {
  type Machine,
  makeClouds,
  makeMachines,
  route,
  start,
  startCluster,
  waitForHealth,
} from '../../lab/cluster/light-hosts.ts'
import {
  clusterOf,
  encryption,
  onUnderlay,
  problemsOf,
  tokenIn,
  waitForProblem,
} from '../../lab/cluster/state.ts'
import { sh } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

const setAddress = /midonet cluster address [\d.]+\d/

async function addressesOf(machine: Machine) {
  return (await clusterOf(machine))?.hosts.map(({ name, address }) => `${name} ${address}`)
}

test.serial('a copy stays out, and becomes a new host or replaces the original', async (t) => {
  const [h1, h2, copy, spare] = makeMachines(t, 4)
  const token = await startCluster(h1, h2)
  const id = await h1.stage.id()
  await h1.stage.stopAgent('TERM')
  for (const machine of [copy, spare]) machine.copyDisk(h1)
  await h1.stage.startAgent()
  await copy.stage.startAgent()
  const message = await waitForProblem(copy, 'cluster-copy')
  t.is(Object.keys(await problemsOf(copy)).length, 1)
  await waitForHealth([h1, h2])
  t.deepEqual(await addressesOf(h2), [`h1 ${h1.address}`, `h2 ${h2.address}`])
  t.regex(await outputOf(copy, 'cluster', 'recover'), /is a copy/)
  t.regex(
    await outputOf(copy, 'cluster', 'address', copy.address),
    /is this host, and it is running/,
  )
  t.regex(await obey(copy, message, /midonet cluster leave/), /single host/)
  t.not(await copy.stage.id(), id)
  await must(copy, 'cluster', 'join', token)
  await must(copy, 'cluster', 'leave')
  await waitForHealth([h1, h2])

  // The original is off, as while a provider takes its image.
  await h1.kill()
  await spare.stage.startAgent()
  const replacing = await waitForProblem(spare, 'cluster-copy')
  t.regex(await outputOf(spare, 'cluster', 'leave'), /no machine at 192\.168\.77\.1 answers/)
  await obey(spare, replacing, setAddress)
  await eventually(t, () => addressesOf(h2), [`h2 ${h2.address}`, `h4 ${spare.address}`], 120_000)
})

test.serial(
  'a member repairs the records that another machine has written under its id',
  async (t) => {
    const [h1, h2, copy] = makeMachines(t, 3)
    await startCluster(h1, h2)
    await h2.stage.stopAgent('TERM')
    copy.copyDisk(h2)
    await copy.stage.startAgent()
    await obey(copy, await waitForProblem(copy, 'cluster-copy'), setAddress)
    await eventually(t, () => addressesOf(h1), [`h1 ${h1.address}`, `h3 ${copy.address}`])
    await copy.kill()
    await h2.stage.startAgent()
    await waitForHealth([h1, h2])
    t.deepEqual(await addressesOf(h1), [`h1 ${h1.address}`, `h2 ${h2.address}`])
  },
)

test.serial('one voter moves to another subnet, and then all hosts move at once', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  route('192.168.77.253/24', '192.168.78.253/24')
  for (const machine of all) await machine.renumber(`${machine.address}/24`, '192.168.77.253')
  await startCluster(h1, h2, h3)
  await h3.renumber('192.168.78.3/24', '192.168.78.253')
  const message = await waitForProblem(h3, 'cluster-address-lost')
  t.is(Object.keys(await problemsOf(h3)).length, 1)
  t.regex(
    await outputOf(h3, 'cluster', 'address', '192.168.78.9'),
    /not an address of this host.*--advertise/,
  )
  await obey(h3, message, setAddress)
  await waitForHealth(all)

  await h1.renumber('192.168.77.11/24', '192.168.77.253')
  await h2.renumber('192.168.77.12/24', '192.168.77.253')
  await h3.renumber('192.168.78.13/24', '192.168.78.253')
  for (const [at, machine] of all.entries()) await machine.untilAt(`.1${at + 1}`)
  for (const machine of all)
    t.regex(await waitForProblem(machine, 'cluster-no-quorum'), /cluster address --peer/)
  t.regex(
    await outputOf(h1, 'cluster', 'address', '--peer', '192.168.77.2'),
    /no host of this cluster answers/,
  )
  const output = await outputOf(
    h1,
    'cluster',
    'address',
    '--peer',
    '192.168.77.12',
    '--peer',
    '192.168.78.13',
  )
  const [, better] = /the voter at \S+(\d) has the newest data/.exec(output) ?? []
  if (better === undefined) t.regex(output, /starts the store again/)
  else await obey(all[Number(better) - 1] ?? h1, output, /midonet cluster address .*\d/)
  await waitForHealth(all)
  t.deepEqual(await addressesOf(h2), ['h1 192.168.77.11', 'h2 192.168.77.12', 'h3 192.168.78.13'])
})

test.serial('two hosts find each other after both have moved', async (t) => {
  const [h1, h2] = makeMachines(t, 2)
  await startCluster(h1, h2)
  await h1.renumber('192.168.77.11/24')
  await h2.renumber('192.168.77.12/24')
  await h1.untilAt('.11')
  await h2.untilAt('.12')
  t.regex(await waitForProblem(h2, 'cluster-no-quorum'), /cluster address --peer/)
  await eventually(t, async () => (await clusterOf(h1))?.hasQuorum, true, 120_000)
  await must(h2, 'cluster', 'address', '--peer', '192.168.77.11')
  await waitForHealth([h1, h2])
  t.deepEqual(await addressesOf(h1), ['h1 192.168.77.11', 'h2 192.168.77.12'])
})

test.serial('a host does not take the address of another member', async (t) => {
  const [h1, h2] = makeMachines(t, 2)
  await startCluster(h1, h2)
  await h2.renumber('192.168.77.12/24')
  await h2.untilAt('.12')
  for (const option of [[], ['--advertise']]) {
    const refusal = await outputOf(h1, 'cluster', 'address', ...option, '192.168.77.12')
    t.regex(refusal, /is the address of host h2, so nothing was changed/)
    await obey(h1, refusal)
  }
  await waitForHealth([h1, h2])
})

test.serial('a learner whose address changes is added again, and becomes a voter', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  const token = await startCluster(h1, h2)
  await start(h3)
  const open = await block(h1, 'tcp dport 7380')
  await must(h3, 'cluster', 'join', token)
  const findLearner = () => h1.membership.roster.members.find(({ isVoter }) => !isVoter)
  const learner = await eventually(t, findLearner, Boolean)
  await (learner?.address === h2.address ? h2 : h3).renumber('192.168.77.12/24')
  await eventually(
    t,
    () => h1.membership.roster.members.some(({ id }) => id === learner?.id),
    false,
    120_000,
  )
  await open()
  await waitForHealth(all)
})

test.serial('hosts behind 1:1 NAT found a cluster and vote', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  makeClouds()
  await h1.renumber('10.9.1.1/24', '10.9.1.254')
  await h2.renumber('10.9.2.1/24', '10.9.2.254')
  await h3.renumber('198.51.100.3/24', '198.51.100.254')
  await start(...all)
  const init = ['cluster', 'init', ...encryption]
  t.regex(await outputOf(h1, ...init, '--address', '203.0.113.1'), /use --advertise 203\.0\.113\.1/)
  t.regex(
    await outputOf(h1, ...init, '--advertise', 'example.com'),
    /--advertise example\.com is invalid/,
  )
  const token = tokenIn(await must(h1, ...init, '--advertise', '203.0.113.1'))
  await must(h3, 'cluster', 'join', token)
  await must(h2, 'cluster', 'join', token, '--advertise', '203.0.113.2')
  await waitForHealth(all)
  t.deepEqual(await addressesOf(h3), ['h1 203.0.113.1', 'h2 203.0.113.2', 'h3 198.51.100.3'])
})

test.serial(
  'join explains a token with its own address, and leaves a cluster of one',
  async (t) => {
    const [h1, h2] = makeMachines(t, 2)
    // As with Vagrant, each machine has the same address on another interface.
    for (const { stage } of [h1, h2])
      await stage.sh(
        'ip link add nat0 type veth peer name nat1; ip link set nat0 up; ip link set nat1 up; ip address add 10.0.2.15/24 dev nat0',
      )
    await start(h1, h2)
    const wrong = tokenIn(
      await must(h1, 'cluster', 'init', ...encryption, '--address', '10.0.2.15'),
    )
    await must(h2, 'cluster', 'init', ...encryption, ...onUnderlay)
    t.regex(
      await outputOf(h2, 'cluster', 'join', wrong),
      /an address of this host too.*midonet cluster address ADDRESS/,
    )
    await must(h1, 'cluster', 'address', h1.address)
    const output = await mustType(
      h2,
      'midonet',
      'cluster',
      'join',
      await must(h1, 'cluster', 'token', '-q'),
    )
    t.regex(output, /the only one in its cluster[\s\S]*2 hosts/)
    await waitForHealth([h1, h2])
  },
)

test.serial('a token names the new address as soon as the command has returned', async (t) => {
  const [h1] = makeMachines(t, 1)
  await startCluster(h1)
  // The controller's first pass races with the host's new record, so one move may succeed by chance.
  for (const address of [21, 22, 23, 24, 25, 26].map((last) => `192.168.77.${last}`)) {
    await h1.stage.sh(`ip address add ${address}/24 dev under0`)
    t.notRegex(await mustType(h1, 'midonet', 'cluster', 'address', address), /warning/)
    t.deepEqual(parseToken(await must(h1, 'cluster', 'token', '-q')).addresses, [address])
  }
})

test.serial(
  'a host whose link fails takes its address on another link, and is no copy',
  async (t) => {
    const [h1] = makeMachines(t, 1)
    await startCluster(h1)
    await h1.stage.sh(
      'ip link add spare type veth peer name far; ip link set spare up; ip link set far up; ip address add 192.168.77.9/24 dev spare',
    )
    sh('ip -n hs-net link set hs-1 down')
    await h1.untilAt('.9')
    await waitForHealth([h1])
    t.deepEqual(await addressesOf(h1), ['h1 192.168.77.9'])
  },
)
