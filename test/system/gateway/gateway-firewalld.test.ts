/** Tests of containers on a host with firewalld: Debian 12's version, and Debian 13's in the long suite. */

import test from 'ava'
import type { Run } from '../../../gateway/host/exec.ts'
import { admitInFirewalld, openFirewalld } from '../../../gateway/host/firewalld.ts'
import { isFullSize } from '../../effort.ts'
import { callLog, killNextRemoval, startFirewalld } from '../../lab/docker/firewalld.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { timers, waitForPasses } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

const suites = isFullSize ? (['trixie'] as const) : (['bookworm'] as const)

for (const suite of suites)
  test.serial(`egress and published ports work with firewalld of Debian ${suite}`, async (t) => {
    const engine = await Engine.start([], timers({ gatewayCheck: 1_000 }), (machine) =>
      startFirewalld(machine, suite),
    )
    t.teardown(async () => {
      if (!t.passed) t.log(engine.log('node'), (await engine.run('cat', callLog)).stdout)
      await engine.close()
    })
    const web = 'echo web > /www/index.html; exec httpd -f -p 80 -h /www'
    const create = ['network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red']
    await engine.mustDocker(...create)
    const run = ['run', '-d', '--name', 'web', '--network', 'red', '-p', '8080:80']
    await engine.mustDocker(...run, image, 'sh', '-c', web)

    t.true(await engine.reaches('web', outsideAddress))
    const seen = await engine.fetch(hostAddress, 8080, 'ip', 'netns', 'exec', 'outside')
    t.is(seen.stdout.trim(), 'web')

    await waitForPasses(engine, 'gateway', 3)
    t.deepEqual((await engine.status()).problems, [])

    const rules = async () => (await engine.run('nft', 'list', 'table', 'inet', 'firewalld')).stdout
    // firewalld loses its runtime configuration, which the next periodic check detects.
    t.is((await engine.run('firewall-cmd', '--reload')).code, 0)
    await eventually(t, rules, /"mu\*"/, 90_000)
    await eventually(t, () => engine.reaches('web', outsideAddress), true)

    // The kernel of the tests lacks WireGuard, so the test calls the step of the gateway itself.
    const inside: Run = (command, words) => engine.run(command, ...words)
    const inner = { address: '198.19.128.1', udpPort: 7382, innerSubnet: '198.19.128.0/20' }
    t.true(await admitInFirewalld(inside, inner))
    t.regex(await rules(), /saddr 198\.19\.128\.0\/20 udp dport 7382 .*accept/)
    t.false(await admitInFirewalld(inside, inner))
    await admitInFirewalld(inside, undefined)
    t.notRegex(await rules(), /dport 7382/)

    await engine.mustDocker('rm', '-f', 'web')
    await engine.run('touch', killNextRemoval)
    await engine.mustDocker('network', 'rm', 'red')
    await eventually(t, rules, (text) => text.includes('chain') && !text.includes('"mu*"'), 90_000)
    await eventually(t, async () => (await engine.status()).problems, [])

    // A host with Podman has no zone of Docker.
    await engine.stopAgent()
    const withoutZone: Run = (command, words) =>
      engine.run(command, ...words.map((word) => word.replace('=docker', '=absent')))
    await openFirewalld(withoutZone)
    t.is((await engine.run('firewall-cmd', '--get-zone-of-interface=mu+')).stdout, 'trusted\n')
  })
