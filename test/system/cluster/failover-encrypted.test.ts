/**
 * A failover with WireGuard, behind firewalls that allow only the documented ports. An emulated machine is too slow for
 * three voters, so only the first host votes.
 */
import test from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { startMachines } from '../../lab/cluster/docker-hosts.ts'
import { addressesOf, fetchPage, serve } from '../../lab/cluster/service.ts'
import { form, waitForProblem } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

const firewall = [
  '-A INPUT -i lo -j ACCEPT',
  '-A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT',
  '-A INPUT -i under0 -p tcp --dport 7379:7381 -j ACCEPT',
  '-A INPUT -i under0 -p udp --dport 51872 -j ACCEPT',
  '-P INPUT DROP',
].map((rule) => `iptables -w ${rule}`)

test('a name follows its service through encrypted tunnels', async (t) => {
  t.timeout(1_700_000)
  // An emulated machine needs a minute to verify the eBPF programs, at each of its restarts.
  const settings = { ...timers({ lease: 30_000 }), MIDONET_DATAPATH: 'ovs' }
  const cluster = (await startMachines(1, { settings })).closeAfter(t)
  // dockerd gives containerd 15 seconds to start, which is too little if three do so at once.
  for (const index of [1, 2]) await cluster.boot(index)
  const [h1, h2, h3] = cluster.engines as [Engine, Engine, Engine]
  for (const engine of cluster.engines) await mustType(engine, firewall.join('\n'))
  await form([h1], [])
  const token = await must(h1, 'cluster', 'token', '--quiet', '--no-vote')
  for (const engine of [h2, h3]) await must(engine, 'cluster', 'join', token)
  console.log('# the cluster is formed')
  t.like(await h1.objects('tunnelZone'), [{ id: '0-encrypted', udpPort: 7382 }])
  for (const engine of cluster.engines) await must(engine, 'network', 'create', 'shop')
  await serve(h2, 'app')
  await h3.sleeper('client', 'shop')
  await eventually(t, () => fetchPage(h3, 'client', 'app'), 'h2')
  console.log('# the service works')

  await h2.stopAgent('KILL')
  await waitForProblem(h3, 'cluster-agent-down')
  t.regex(await must(h3, 'trace', 'client', 'app:80'), /can reach/)
  cluster.setPartitioned(1, true)
  t.regex(await must(h3, 'trace', 'client', 'app:80'), /host h2 is down/)
  const moved = await serve(h1, 'app')
  await eventually(t, () => addressesOf(h3, 'client', 'app'), { file: [moved], dns: [moved] })
  t.is(await fetchPage(h3, 'client', 'app'), 'h1')

  await obey(h3, formatProblem({ code: 'encryption-no-handshake', host: 'h1', endpoint: '' }))
  await eventually(t, () => fetchPage(h3, 'client', 'app'), 'h1')
})
