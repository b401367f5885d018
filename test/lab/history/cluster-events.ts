/** The events of the history test that only a cluster of three hosts has. */
import { setTimeout as sleep } from 'node:timers/promises'
import { must } from '../cluster/commands.ts'
import { clusterOf, settle } from '../cluster/state.ts'
import { Engine, EngineError } from '../engine.ts'
import { joinUnderlay, sh } from '../hosts.ts'
import type { Random } from '../random.ts'
import { choose } from './application.ts'
import {
  checkCluster,
  checkDownIsReported,
  checkLossIsReported,
  checkNames,
  problemsOf,
} from './cluster-invariants.ts'
import { boot, type Event, events, killEtcd, lateMs, type Scene } from './events.ts'
import { exceptions } from './exceptions.ts'
import { lasting } from './lasting.ts'
import type { Machine } from './machine.ts'
import { underlayMtu } from './world.ts'

const data = '/var/lib/midonet'
const waitMs = 120_000

const othersOf = ({ world, machine }: Scene) => world.machines.filter((host) => host !== machine)

/** Records violations, and ends the event if there are any. */
async function demand({ invariants }: Scene, check: Promise<string[]>): Promise<void> {
  const violations = await check
  for (const violation of violations) invariants.violations.add(violation)
  if (violations.length > 0) throw new EngineError('the event was not completed')
}

/** Waits until each host has a quorum, or has none. The time for the recovery of the containers begins with it. */
function awaitQuorum(scene: Scene, machines: readonly Machine[], hasQuorum = true): Promise<void> {
  const find = async ({ engine, name }: Machine) =>
    (await clusterOf(engine))?.hasQuorum === hasQuorum
      ? []
      : [`settling: ${name} ${hasQuorum ? 'has no quorum' : 'still reports a quorum'}`]
  const check = async () => (await Promise.all(machines.map(find))).flat()
  return demand(scene, lasting(waitMs, check))
}

/** Boots a host with the agent first, with Docker first, or with a late agent. */
function bootSomehow(machine: Machine, random: Random): Promise<void> {
  return boot(machine, random.pick([undefined, undefined, 0, 2_000, lateMs]))
}

async function join(scene: Scene): Promise<void> {
  const { world, machine, random } = scene
  const others = othersOf(scene)
  await demand(scene, checkCluster(others, [machine]))
  const token = await must(choose(random, others).engine, 'cluster', 'token', '--quiet')
  await must(machine.engine, 'cluster', 'join', token)
  await demand(scene, checkCluster(world.machines))
}

/** Gives a host the next of its five addresses in the underlay's subnet, and returns that address. */
async function renumber({ world: { cluster } }: Scene, { index }: Machine): Promise<string> {
  const last = Number((await cluster.addressOf(index)).split('.')[3])
  const address = `192.168.77.${(last + 10) % 50}`
  await cluster.setAddress(index, address)
  return address
}

/** Waits until the hosts know each other by their current addresses, and have settled. */
async function awaitAddresses(scene: Scene): Promise<void> {
  const { cluster, machines } = scene.world
  const expected = await Promise.all(machines.map(({ index }) => cluster.addressOf(index)))
  const find = async ({ engine, name }: Machine) => {
    const known = (await clusterOf(engine))?.hosts.map(({ address }) => address) ?? []
    return expected.every((address) => known.includes(address))
      ? []
      : [`settling: ${name} knows ${known}`]
  }
  await demand(
    scene,
    lasting(waitMs, async () => (await Promise.all(machines.map(find))).flat()),
  )
  await demand(scene, checkCluster(machines))
}

/** Lets a host die, and starts its services on another. */
async function failOver(scene: Scene): Promise<void> {
  const { world, machine, random } = scene
  const diedMs = performance.now()
  await world.powerOff(machine)
  await demand(scene, checkLossIsReported(othersOf(scene)))
  await awaitQuorum(scene, othersOf(scene))
  world.standIns.set(machine, choose(random, othersOf(scene)))
  await world.up()
  await demand(scene, checkNames(world, diedMs))
}

export const clusterEvents = {
  async 'replace-members'({ world: { replicas, machines }, random }) {
    if (replicas === undefined) return
    replicas.hasLists = random.below(3) > 0
    for (const machine of machines) await replicas.replaceOn(machine)
  },
  async 'reuse-address'({ world, machine, invariants, random }) {
    await world.replicas?.handOver(machine, choose(random, world.machines))
    await invariants.checkRecovery()
    world.replicas?.stopped.clear()
    await world.replicas?.upOn(machine)
  },
  async failover(scene) {
    const { world, machine, random } = scene
    await failOver(scene)
    await scene.invariants.checkRecovery()
    world.cluster.setPartitioned(machine.index, false)
    await bootSomehow(machine, random)
    await awaitQuorum(scene, world.machines)
    world.standIns.clear()
    await world.up()
  },
  async 'removed-host-returns'(scene) {
    const { world, machine, random } = scene
    const others = othersOf(scene)
    await failOver(scene)
    await must(choose(random, others).engine, 'host', 'remove', '--force', machine.name)
    await demand(scene, checkCluster(others))
    const [voter] = await settle(choose(random, others).engine, 1)
    if (random.below(3) > 0)
      for (const { name, engine } of others)
        if (name === voter) await must(engine, 'cluster', 'rotate')
    world.cluster.setPartitioned(machine.index, false)
    await bootSomehow(machine, random)
    const check = async () => {
      const codes = (await problemsOf(machine)).map(({ code }) => code).join()
      return codes === 'cluster-revoked' ? [] : [`honesty: the removed host reports ${codes}`]
    }
    await demand(scene, lasting(waitMs, check))
    if ((await machine.engine.midonet('cluster', 'recover')).code === 0)
      throw new EngineError('a removed host has founded a second cluster')
    await world.clear(machine)
    await must(machine.engine, 'cluster', 'leave')
    await join(scene)
    world.standIns.clear()
    await world.up()
  },
  async 'power-cut'(scene) {
    const { world, machine, random } = scene
    await Promise.all(world.machines.map((machine) => world.reboot(machine)))
    const starting = [bootSomehow(machine, random)]
    // In most cases, Docker on the first host has given up before a quorum exists.
    if (random.below(4) > 0) {
      await starting[0]
      await demand(scene, checkDownIsReported(world, machine))
      await demand(scene, checkLossIsReported([machine]))
    }
    const others = othersOf(scene)
    for (const machine of random.below(2) === 0 ? others : others.reverse()) {
      const booting = bootSomehow(machine, random)
      starting.push(booting)
      await Promise.race([Promise.allSettled([booting]), sleep(random.below(10_000))])
    }
    await Promise.all(starting)
    await awaitQuorum(scene, world.machines)
  },
  async 'reboot-host'(scene) {
    const { world, machine, random } = scene
    await world.reboot(machine)
    await demand(scene, checkLossIsReported(othersOf(scene)))
    await bootSomehow(machine, random)
    await awaitQuorum(scene, world.machines)
  },
  async partition(scene) {
    const { world, machine, random } = scene
    const { engine } = machine
    const restarted = world.servicesOn(machine).filter(({ restart }) => restart !== 'no')
    const victim = random.pick(
      machine.containers.all.filter(({ service }) =>
        restarted.some(({ name }) => name === service),
      ),
    )
    world.cluster.setPartitioned(machine.index, true)
    if (victim !== undefined) {
      if (random.below(2) === 0) await engine.docker('restart', victim.id)
      else await engine.run('kill', '-KILL', await engine.pidOf(victim.id))
    }
    await demand(scene, checkLossIsReported(world.machines))
    await demand(scene, checkDownIsReported(world, machine))
    world.cluster.setPartitioned(machine.index, false)
    await awaitQuorum(scene, world.machines)
  },
  async 'kill-etcd'(scene) {
    const { code, stderr } = await scene.machine.engine.run('sh', '-ec', killEtcd)
    if (code !== 0) throw new EngineError(stderr)
    if (scene.random.below(2) === 0) await events['docker-restart'](scene)
    await awaitQuorum(scene, scene.world.machines)
  },
  // The steps are those of "Add a removed host again" in the manual.
  async 'remove-and-join'(scene) {
    const { world, machine, random } = scene
    await must(choose(random, othersOf(scene)).engine, 'host', 'remove', '--force', machine.name)
    const isRemoved = ({ code }: { code: string }) => /^(host-removed|cluster-revoked)$/.test(code)
    const check = async () =>
      (await problemsOf(machine)).some(isRemoved)
        ? []
        : [`honesty: ${machine.name} does not report its removal`]
    await demand(scene, lasting(waitMs, check))
    await world.clear(machine)
    await must(machine.engine, 'cluster', 'leave')
    await join(scene)
    await world.up()
  },
  async 'leave-and-join'(scene) {
    scene.invariants.forget((path) => exceptions.endsWithMembership(scene.machine, path))
    await must(scene.machine.engine, 'cluster', 'leave')
    await join(scene)
  },
  async 'backup-and-restore'(scene) {
    const { world, machine, random } = scene
    await must(machine.engine, 'cluster', 'backup', '--force', '/run/backup.json')
    // Containers do not return to the time of the backup.
    await events[choose(random, ['docker-restart', 'scale', 'down-and-up', 'edit-lists'])](scene)
    await must(machine.engine, 'cluster', 'restore', '--force', '/run/backup.json')
    await demand(scene, checkCluster(world.machines))
  },
  async recover(scene) {
    const { world, machine, random } = scene
    const others = othersOf(scene)
    await Promise.all(others.map((machine) => world.reboot(machine)))
    await awaitQuorum(scene, [machine], false)
    await demand(scene, checkLossIsReported([machine]))
    await must(machine.engine, 'cluster', 'recover')
    await awaitQuorum(scene, [machine])
    // Together, the old voters have a quorum of their own.
    await Promise.all(others.map((machine) => bootSomehow(machine, random)))
    await demand(scene, checkCluster(world.machines))
  },
  async clone(scene) {
    const { world, machine, invariants } = scene
    const copy = await Engine.open()
    const index = world.machines.length
    joinUnderlay(String(copy.pid), index, underlayMtu)
    try {
      const [from, to] = [machine.engine, copy].map(({ pid }) => `/proc/${pid}/root${data}`)
      // Like a snapshot of a running machine, the copy may lack a file that is being replaced.
      sh(`cp -a ${from}/. ${to} || test -e ${to}/cluster/host.key`)
      await copy.run('hostname', machine.name)
      // A copy need not become ready.
      void Promise.allSettled([copy.startAgent()])
      const check = async () => {
        const status = await copy.status().then(JSON.stringify, String)
        return status.includes('"cluster-copy"') ? [] : [`honesty: the copy reports ${status}`]
      }
      await demand(scene, lasting(waitMs, check))
      await awaitAddresses(scene)
      await invariants.checkRecovery()
      await invariants.checkStatus()
    } finally {
      sh(`ip -n hs-net link delete hs-${index + 1}`)
      await copy.close()
    }
  },
  async 'new-address'(scene) {
    await renumber(scene, scene.machine)
    await awaitAddresses(scene)
  },
  async 'new-addresses'(scene) {
    const { machines } = scene.world
    const addresses = await Promise.all(machines.map((machine) => renumber(scene, machine)))
    const find = async ({ engine, index, name }: Machine) => {
      const { stdout } = await engine.run('ss', '-Hltn', 'sport = 7381')
      const isMoved = stdout.includes(`${await scene.world.cluster.addressOf(index)}:`)
      return isMoved ? [] : [`settling: ${name} has not taken its new address`]
    }
    await demand(
      scene,
      lasting(waitMs, async () => (await Promise.all(machines.map(find))).flat()),
    )
    const reconnect = async (machine: Machine) => {
      const peers = addresses.filter((_, at) => machines[at] !== machine)
      const flags = peers.flatMap((peer) => ['--peer', peer])
      const { code, stdout, stderr } = await machine.engine.midonet('cluster', 'address', ...flags)
      return { code, output: `${stdout}${stderr}` }
    }
    const first = await reconnect(scene.machine)
    const [, newest = ''] = /the voter at (\S+) has the newest data/.exec(first.output) ?? []
    const better = machines[addresses.indexOf(newest)]
    const { code, output } = better === undefined ? first : await reconnect(better)
    if (code !== 0 || output.includes('no quorum yet'))
      throw new EngineError(`midonet cluster address exited with ${code}: ${output}`)
    await awaitAddresses(scene)
  },
  async rotate(scene) {
    const { world, machine, invariants } = scene
    const authorityOf = async ({ engine }: Machine) =>
      (await engine.run('cat', `${data}/cluster/ca.crt`)).stdout
    const before = await authorityOf(machine)
    const token = await must(machine.engine, 'cluster', 'token', '--quiet')
    await must(machine.engine, 'cluster', 'rotate')
    const check = async () =>
      (await Promise.all(world.machines.map(authorityOf))).includes(before)
        ? ['authority: a host still has the previous certificate authority']
        : []
    await demand(scene, lasting(waitMs, check))
    await demand(scene, checkCluster(world.machines))
    const listed = await must(machine.engine, 'cluster', 'token', 'list')
    if (listed.includes(token.split('_')[3] ?? ''))
      invariants.violations.add('authority: a token has outlived the rotation')
  },
} satisfies Record<string, Event>

export type ClusterEventName = keyof typeof clusterEvents
