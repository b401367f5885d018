/** Isolation as far as it depends on Docker and on the host's rules. test/isolation has the datapath's part. */

import {
  cli,
  engine,
  fetchFrom,
  network,
  shell,
  startScript,
  tryFrom,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const label = 'org.midonet.security-groups=closed'

const scenario = withSetup(async () => {
  await network('red', '--subnet', '10.1.0.0/24')
  await cli('chain create name closed')
  await engine.sleeper('neighbour', 'red', '--ip', '10.1.0.10')
})

const problems = async () => (await engine.status()).problems.join('\n')

scenario('a port that is published on 127.0.0.1 does not answer the LAN', async (t) => {
  await webServer('private', 'red', '-p', '127.0.0.1:8080:80', '-p', '8081:80')
  const outside = (script: string) => shell(`ip netns exec outside sh -ec '${script}'`)
  await outside(`echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
    ip address del 127.0.0.1/8 dev lo; ip route add 127.0.0.1 via ${hostAddress}`)
  t.teardown(() => outside('ip route del 127.0.0.1; ip address add 127.0.0.1/8 dev lo'))
  t.is(await fetchFrom('host', '127.0.0.1', 8080), 'private')
  t.is(await fetchFrom('outside', hostAddress, 8081), 'private')
  t.is(await tryFrom('outside', '127.0.0.1', 8080), 'timeout')
})

scenario('a labelled container is not reachable before its group applies', async (t) => {
  // The kernel answers a datagram to a closed port as soon as the interface is up.
  const replies = await startScript(
    t,
    'neighbour',
    `for (const address of ['10.1.0.20', '10.1.0.21']) {
      const socket = require('dgram').createSocket('udp4').on('error', () => console.log(address))
      socket.connect(9, address, () => setInterval(() => socket.send('?'), 5))
    }
    console.log('probing')`,
  )
  await engine.sleeper('labelled', 'red', '--ip', '10.1.0.20', '--label', label)
  const isApplied = async () =>
    (await engine.objects('endpoint')).some((endpoint) => endpoint.groupsLabel)
  await eventually(t, isApplied, true)
  await engine.sleeper('plain', 'red', '--ip', '10.1.0.21')
  t.true(await engine.reaches('plain', '10.1.0.10'), 'egress does not wait for the labels')
  await eventually(t, () => replies().includes('10.1.0.21'), true)
  t.false(replies().includes('10.1.0.20'))
  t.is(await problems(), '')
})

scenario('an image cannot put its container into a group', async (t) => {
  await engine.mustDocker('commit', '--pause=false', '-c', `LABEL ${label}`, 'neighbour', 'greedy')
  await engine.mustDocker(
    'run',
    '-d',
    '--name',
    'greedy',
    '--network',
    'red',
    'greedy',
    'sleep',
    '600',
  )
  await eventually(t, problems, /container greedy: .*its image sets org\.midonet\.security-groups/)
  t.deepEqual(await engine.objects('addressGroup'), [])
})

scenario('a member uses a virtual address only with the option that allows it', async (t) => {
  const options = ['security-groups=closed', 'allowed-addresses=10.1.0.50']
  const attach = (count: number) =>
    [
      'name=red',
      ...options.slice(0, count).map((option) => `driver-opt=org.midonet.${option}`),
    ].join()
  await engine.sleeper('strict', attach(1))
  await engine.sleeper('allowed', attach(2))
  const ping = async (from: string, waitS: number) => {
    const script = `ip addr add 10.1.0.50/32 dev eth0; ping -c 1 -W ${waitS} -I 10.1.0.50 10.1.0.10`
    return (await engine.exec(from, 'sh', '-c', script)).code
  }
  t.deepEqual([await ping('strict', 1), await ping('allowed', 10)], [1, 0])
  const { stdout } = await engine.midonet(
    'trace',
    '--in',
    'strict',
    '--packet',
    'icmp 10.1.0.50 -> 10.1.0.10',
  )
  t.regex(stdout, /to allow it, set org\.midonet\.allowed-addresses=ADDRESS/)
})
