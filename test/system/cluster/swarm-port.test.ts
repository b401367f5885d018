/** A cluster on the nodes of a Swarm that has Docker's default port. */
import test from 'ava'
import { portRemedy } from '../../../cluster/tunnels.ts'
import { must, mustType, obey, outputOf } from '../../lab/cluster/commands.ts'
import { startMachines } from '../../lab/cluster/docker-hosts.ts'
import { form, problemsOf, waitForProblem } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

test('a cluster leaves the port to Swarm, and names the command that ends a conflict', async (t) => {
  t.timeout(600_000)
  const cluster = (await startMachines(2)).closeAfter(t)
  const [manager, worker] = cluster.engines as [Engine, Engine]
  await manager.mustDocker('swarm', 'init', '--advertise-addr', underlayOf(0))
  const token = await form([manager])
  t.like(await manager.objects('tunnelZone'), [{ id: 'default', udpPort: 7382 }])
  await eventually(t, () => problemsOf(manager), {})

  // This is a cluster of an earlier version after a reboot, in which the agent has taken the port first.
  await manager.stopDocker()
  await must(manager, 'cli', '-e', 'tunnel-zone default set port 4789')
  await manager.startDocker()
  const conflict = await waitForProblem(manager, 'tunnel-port-of-swarm')
  // A worker would need up to a minute to rejoin the gossip of a restarted manager.
  const secret = await manager.mustDocker('swarm', 'join-token', '-q', 'worker')
  // A worker opens the port only after its join has returned. A late manager widens that race.
  const rule = 'INPUT -p tcp --dport 2377 -j DROP'
  await manager.sh(`iptables -I ${rule}`)
  const joining = worker.mustDocker('swarm', 'join', '--token', secret, `${underlayOf(0)}:2377`)
  await eventually(t, () => worker.mustDocker('info', '-f', '{{.Swarm.LocalNodeState}}'), 'pending')
  const [refusal] = await Promise.all([
    outputOf(worker, 'cluster', 'join', token),
    manager.sh(`sleep 2; iptables -D ${rule}`),
    joining,
  ])
  t.regex(refusal, /UDP port 4789, which the Swarm of this host needs, so nothing was changed/)
  for (const message of [conflict, refusal]) await obey(manager, message)
  const joined = await mustType(worker, 'midonet cluster join', token)
  t.regex(joined, /checked the tunnels/)
  t.notRegex(joined, /cannot check/)
  await manager.mustDocker('network', 'create', '-d', 'overlay', '--attachable', 'over')
  for (const engine of [manager, worker]) await engine.sleeper('peer', 'over')
  const address = await worker.address('peer', 'over')
  await eventually(t, () => manager.reaches('peer', address, 1), true)

  // A worker knows only that its port is taken.
  await must(manager, 'cli', '-e', 'tunnel-zone default set port 4789')
  await obey(worker, await waitForProblem(worker, 'tunnel-interface-failed'))
  for (const engine of [manager, worker]) await eventually(t, () => problemsOf(engine), {})

  const zone = { id: '0-encrypted', encapsulation: 'vxlan' } as const
  await manager.put(['tunnelZone', zone])
  await obey(manager, portRemedy(zone))
  t.like(await manager.ask('/v1/tunnelZone/0-encrypted'), { udpPort: 7382 })
})
