/** Copies of a member, new addresses, and hosts behind 1:1 NAT. Each printed remedy is run. */
import test from 'ava'
import { sh } from '../../lab/hosts.ts'
import { onUnderlay, tokenIn } from '../../lab/managed-cluster.ts'
import {
  encryption,
  form,
  type Machine,
  makeClouds,
  makeMachines,
  route,
  settle,
  start,
} from '../../lab/members.ts'
import { eventually } from '../../wait.ts'

const setAddress = /midonet cluster address [\d.]+\d/

async function addressesOf(machine: Machine) {
  return (await machine.cluster())?.hosts.map(({ name, address }) => `${name} ${address}`)
}

test.serial('a copy stays out, and becomes a new host or replaces the original', async (t) => {
  const [h1, h2, copy, spare] = makeMachines(t, 4)
  const token = await form(h1, h2)
  const id = await h1.stage.id()
  await h1.stage.stopAgent('TERM')
  for (const one of [copy, spare]) one.copyDisk(h1)
  await h1.stage.startAgent()
  await copy.stage.startAgent()
  const message = await copy.problem('cluster-copy')
  t.is((await copy.problems())?.length, 1)
  await settle([h1, h2])
  t.deepEqual(await addressesOf(h2), [`h1 ${h1.address}`, `h2 ${h2.address}`])
  t.regex(await copy.run('cluster', 'recover'), /is a copy/)
  t.regex(await copy.run('cluster', 'address', copy.address), /is this host, and it is running/)
  t.regex(await copy.obey(message, /midonet cluster leave/), /single host/)
  t.not(await copy.stage.id(), id)
  await copy.must('cluster', 'join', token)
  await copy.must('cluster', 'leave')
  await settle([h1, h2])

  // The original is off, as while a provider takes its image.
  await h1.kill()
  await spare.stage.startAgent()
  const replacing = await spare.problem('cluster-copy')
  t.regex(await spare.run('cluster', 'leave'), /no machine at 192\.168\.77\.1 answers/)
  await spare.obey(replacing, setAddress)
  await eventually(t, () => addressesOf(h2), [`h2 ${h2.address}`, `h4 ${spare.address}`], 120_000)
})

test.serial(
  'a member repairs the records that another machine has written under its id',
  async (t) => {
    const [h1, h2, copy] = makeMachines(t, 3)
    await form(h1, h2)
    await h2.stage.stopAgent('TERM')
    copy.copyDisk(h2)
    await copy.stage.startAgent()
    await copy.obey(await copy.problem('cluster-copy'), setAddress)
    await eventually(t, () => addressesOf(h1), [`h1 ${h1.address}`, `h3 ${copy.address}`])
    await copy.kill()
    await h2.stage.startAgent()
    await settle([h1, h2])
    t.deepEqual(await addressesOf(h1), [`h1 ${h1.address}`, `h2 ${h2.address}`])
  },
)

test.serial('one voter moves to another subnet, and then all hosts move at once', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  route('192.168.77.253/24', '192.168.78.253/24')
  for (const one of all) await one.renumber(`${one.address}/24`, '192.168.77.253')
  await form(h1, h2, h3)
  await h3.renumber('192.168.78.3/24', '192.168.78.253')
  const message = await h3.problem('cluster-address-lost')
  t.is((await h3.problems())?.length, 1)
  t.regex(
    await h3.run('cluster', 'address', '192.168.78.9'),
    /not an address of this host.*--advertise/,
  )
  await h3.obey(message, setAddress)
  await settle(all)

  await h1.renumber('192.168.77.11/24', '192.168.77.253')
  await h2.renumber('192.168.77.12/24', '192.168.77.253')
  await h3.renumber('192.168.78.13/24', '192.168.78.253')
  for (const [at, one] of all.entries()) await one.untilAt(`.1${at + 1}`)
  for (const one of all) t.regex(await one.problem('cluster-no-quorum'), /cluster address --peer/)
  t.regex(
    await h1.run('cluster', 'address', '--peer', '192.168.77.2'),
    /no host of this cluster answers/,
  )
  const output = await h1.run(
    'cluster',
    'address',
    '--peer',
    '192.168.77.12',
    '--peer',
    '192.168.78.13',
  )
  const [, better] = /the voter at \S+(\d) has the newest data/.exec(output) ?? []
  if (better === undefined) t.regex(output, /starts the store again/)
  else await all[Number(better) - 1]?.obey(output, /midonet cluster address .*\d/)
  await settle(all)
  t.deepEqual(await addressesOf(h2), ['h1 192.168.77.11', 'h2 192.168.77.12', 'h3 192.168.78.13'])
})

test.serial('two hosts find each other after both have moved', async (t) => {
  const [h1, h2] = makeMachines(t, 2)
  await form(h1, h2)
  await h1.renumber('192.168.77.11/24')
  await h2.renumber('192.168.77.12/24')
  await h1.untilAt('.11')
  await h2.untilAt('.12')
  t.regex(await h2.problem('cluster-no-quorum'), /cluster address --peer/)
  await eventually(t, async () => (await h1.cluster())?.hasQuorum, true, 120_000)
  await h2.must('cluster', 'address', '--peer', '192.168.77.11')
  await settle([h1, h2])
  t.deepEqual(await addressesOf(h1), ['h1 192.168.77.11', 'h2 192.168.77.12'])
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
  t.regex(await h1.run(...init, '--address', '203.0.113.1'), /use --advertise 203\.0\.113\.1/)
  t.regex(
    await h1.run(...init, '--advertise', 'example.com'),
    /--advertise example\.com is invalid/,
  )
  const token = tokenIn(await h1.must(...init, '--advertise', '203.0.113.1'))
  await h3.must('cluster', 'join', token)
  await h2.must('cluster', 'join', token, '--advertise', '203.0.113.2')
  await settle(all)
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
    const wrong = tokenIn(await h1.must('cluster', 'init', ...encryption, '--address', '10.0.2.15'))
    await h2.must('cluster', 'init', ...encryption, ...onUnderlay)
    t.regex(
      await h2.run('cluster', 'join', wrong),
      /an address of this host too.*midonet cluster address ADDRESS/,
    )
    await h1.must('cluster', 'address', h1.address)
    const output = await h2.must('cluster', 'join', await h1.must('cluster', 'token', '-q'))
    t.regex(output, /the only one in its cluster[\s\S]*2 hosts/)
    await settle([h1, h2])
  },
)

test.serial(
  'a host whose link fails takes its address on another link, and is no copy',
  async (t) => {
    const [h1] = makeMachines(t, 1)
    await form(h1)
    await h1.stage.sh(
      'ip link add spare type veth peer name far; ip link set spare up; ip link set far up; ip address add 192.168.77.9/24 dev spare',
    )
    sh('ip -n hs-net link set hs-1 down')
    await h1.untilAt('.9')
    await settle([h1])
    t.deepEqual(await addressesOf(h1), ['h1 192.168.77.9'])
  },
)
