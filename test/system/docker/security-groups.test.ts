/** Security groups of containers, given by a driver option or by a label. */
import type { ExecutionContext } from 'ava'
import {
  cli,
  engine,
  fetchFrom,
  network,
  removeAll,
  removeObject,
  tryFrom,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  // The second network has the same subnet, so the groups are tested together with the uplink's NAT.
  for (const tenant of ['red', 'blue']) {
    const ipam = ['--ipam-driver', 'midonet', '--ipam-opt', `org.midonet.space=${tenant}`]
    await network(tenant, ...ipam, '--subnet', '10.1.0.0/24', '-o', `org.midonet.router=${tenant}`)
  }
  await cli(
    ...['chain create name web', 'chain web add rule proto tcp dst-port 80 type accept'],
    ...['chain create name db', 'ip-address-group create name web'],
    'chain db add rule ip-address-group-src web proto tcp dst-port 80 type accept',
  )
  const grouped = (groups: string) => `name=red,"driver-opt=org.midonet.security-groups=${groups}"`
  await engine.sleeper('red1', 'red', '--ip', '10.1.0.10')
  await witness('front', grouped('web'), '--ip', '10.1.0.30', '-p', '8085:80')
  await witness('back', grouped('db'), '--ip', '10.1.0.31')
  await witness('both', grouped('web,db'), '--ip', '10.1.0.32')
})

/** Adds a rule to a chain until the end of the test, or until the returned function is called. */
async function addRule(
  t: ExecutionContext,
  chain: string,
  rule: string,
): Promise<() => Promise<void>> {
  const ids = async () => (await engine.objects('rule')).map(({ id }) => String(id))
  const before = await ids()
  await cli(`chain ${chain} add rule ${rule}`)
  const added = (await ids()).filter((id) => !before.includes(id))
  const remove = async () => {
    for (const id of added.splice(0)) await removeObject('rule', id)
  }
  t.teardown(remove)
  return remove
}

scenario('members of a security group accept only the traffic that it allows', async (t) => {
  t.is(await fetchFrom('red1', '10.1.0.30'), 'front sees 10.1.0.10')
  t.true(await engine.isBlocked('red1', '10.1.0.30'), 'a port is open, nothing else')
  t.is(await fetchFrom('outside', hostAddress, 8085), `front sees ${outsideAddress}`)
  t.is(await fetchFrom('front', '10.1.0.31'), 'back sees 10.1.0.30', 'a member of web')
  t.is(await fetchFrom('both', '10.1.0.31'), 'back sees 10.1.0.32', 'a member of both')
  t.is(await tryFrom('red1', '10.1.0.31'), 'timeout', 'no member')
  t.true(await engine.reaches('back', outsideAddress), 'replies are allowed')
})

scenario(
  'a member stays connected while it sends from its address on another network',
  async (t) => {
    await network('side', '--internal', '--subnet', '10.2.0.0/24')
    await engine.sleeper('dual', 'name=red,driver-opt=org.midonet.security-groups=web')
    await engine.mustDocker('network', 'connect', '--ip', '10.2.0.5', 'side', 'dual')
    // Linux takes the sender of an ARP request from the newest packet that waits for the neighbor.
    const ping = ['ping', '-I', '10.2.0.5', '-i', '0.01', '-w', '20', '10.1.0.30']
    await engine.mustDocker('exec', '-d', 'dual', ...ping)
    const neighbors = async () => (await engine.exec('dual', 'cat', '/proc/net/arp')).stdout
    await eventually(t, neighbors, /10\.1\.0\.30 /)
    t.regex(await fetchFrom('dual', '10.1.0.30'), /^front sees 10\.1\.0\./)
  },
)

scenario('trace names the security group that denies a connection', async (t) => {
  const verdict = async (from: string, to: string) => {
    const { stdout, stderr } = await engine.midonet('trace', from, to)
    return stdout.split('\n')[0] || stderr
  }
  const [is, isNot] = ['red1 can reach', 'red1 cannot reach'] as const
  t.is(await verdict('red1', 'front:80'), `${is} front:80, and replies return`)
  const only = 'accepts only tcp 80'
  t.is(await verdict('red1', 'front:81'), `${isNot} front:81: security group web ${only}`)
  const members = `security group db ${only} from group web`
  t.is(await verdict('red1', 'back:80'), `${isNot} back:80: ${members}`)
  t.is(await verdict('front', 'back:80'), 'front can reach back:80, and replies return')
  t.regex(
    await verdict('back', outsideAddress),
    /^back to \S+ is allowed as far as it was checked: the network beyond eth0 /,
  )
})

scenario('a running container joins and leaves groups by reconnecting', async (t) => {
  await engine.sleeper('mover', 'red', '--ip', '10.1.0.11')
  const reconnect = async (...options: string[]) => {
    await engine.mustDocker('network', 'disconnect', 'red', 'mover')
    await engine.mustDocker('network', 'connect', '--ip', '10.1.0.11', ...options, 'red', 'mover')
  }
  await reconnect('--driver-opt', 'org.midonet.security-groups=web+db')
  t.is(await fetchFrom('mover', '10.1.0.31'), 'back sees 10.1.0.11')
  t.true(await engine.isBlocked('front', '10.1.0.11'))
  await reconnect()
  t.true(await engine.isBlocked('front', '10.1.0.11'), 'dropped options are restored')
  await reconnect('--driver-opt', 'org.midonet.ingress=any')
  t.is(await tryFrom('mover', '10.1.0.31'), 'timeout')
  t.true(await engine.reaches('front', '10.1.0.11'))
})

scenario('a member cannot spoof its source address', async (t) => {
  await engine.sleeper('free', 'red', '--ip', '10.1.0.12')
  const spoof = async (from: string, address: string, waitS: number) => {
    const script = `ip addr add ${address}/32 dev eth0; ping -c 1 -W ${waitS} -I ${address} 10.1.0.10
      ip addr del ${address}/32 dev eth0`
    return (await engine.exec(from, 'sh', '-c', script)).stdout
  }
  t.regex(await spoof('front', '10.1.0.40', 1), / 0 packets received/)
  t.regex(
    await spoof('free', '10.1.0.41', 10),
    / 1 packets received/,
    'a container without a group is not restricted',
  )
})

scenario('adding or removing a rule takes effect immediately', async (t) => {
  const removeRule = await addRule(t, 'web', 'proto icmp type accept')
  t.true(await engine.reaches('red1', '10.1.0.30'))
  await removeRule()
  t.true(await engine.isBlocked('red1', '10.1.0.30'))
  await addRule(t, 'web-out', 'proto icmp type drop')
  t.true(await engine.isBlocked('front', outsideAddress))
  t.is(await fetchFrom('red1', '10.1.0.30'), 'front sees 10.1.0.10', 'only what the rule says')
})

scenario('a label puts a container into groups, and diagnostics show its name', async (t) => {
  const labelled = (groups: string) => ['--label', `org.midonet.security-groups=${groups}`]
  await witness('labelled', 'red', '--ip', '10.1.0.33', ...labelled('db'))
  const labels = async () =>
    (await engine.objects('endpoint')).flatMap(({ groupsLabel }) => groupsLabel ?? []).toSorted()
  await eventually(t, labels, ['db'])
  t.is(await fetchFrom('front', '10.1.0.33'), 'labelled sees 10.1.0.30', 'a member of web')
  t.is(await tryFrom('red1', '10.1.0.33'), 'timeout', 'no member')

  await witness('alone', 'red', '--ip', '10.1.0.34', ...labelled('absent'))
  await eventually(t, labels, ['absent', 'db'])
  t.is(await tryFrom('front', '10.1.0.34'), 'timeout')
  t.true(await engine.isBlocked('alone', outsideAddress))
  const problems = async () => (await engine.status()).problems.join('\n')
  await eventually(t, problems, /container alone: security group absent .* does not exist/)
  await cli('chain create name absent', 'chain absent add rule proto tcp type accept')
  await eventually(t, () => tryFrom('front', '10.1.0.34'), 'alone sees 10.1.0.30')
  await eventually(t, problems, '')

  const ports = await engine.midonet('cli', '-e', 'bridge red list port')
  t.regex(ports.stdout, /plugged yes container labelled/, ports.stderr)
  const traced = await engine.midonet(
    ...['trace', '--in', 'labelled', '--packet', 'tcp 10.1.0.33:4000 -> 10.1.0.30:80'],
  )
  t.regex(traced.stdout, /front/, traced.stderr)
  const status = (await engine.midonet('status', '--verbose')).stdout
  t.regex(status, / labelled +red .* db \(label db\)/)
  await engine.mustDocker('rm', '-f', 'labelled', 'alone')
  await cli('chain absent delete')
})

scenario('an unknown group is rejected, and removed members leak nothing', async (t) => {
  const missing = 'name=red,driver-opt=org.midonet.security-groups=wbe'
  const { code, stderr } = await engine.docker('run', '--rm', '--network', missing, image, 'true')
  t.not(code, 0)
  t.regex(stderr, /security group wbe does not exist; /)
  // An egress chain outlives the last member only when it has rules.
  await cli('chain web-out add rule proto icmp type drop')
  await removeAll()
  t.deepEqual(await engine.objects('portGroup'), [])
  const chains = (await engine.objects('chain')).map(({ name }) => name)
  t.deepEqual(chains.filter((name) => name !== undefined).toSorted(), ['db', 'web', 'web-out'])
})
