/** The commands of the guide to LAN addresses, with Docker's macvlan driver. */
import test from 'ava'
import { engine, fetchFrom, listening, shell, tryFrom } from '../../lab/docker/shared-engine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { follow } from './follow.ts'

const lanAddress = '192.168.1.200'

test('a container has a LAN address, to which its security group does not apply', async (t) => {
  await shell(`ip address add 192.168.1.2/24 dev eth0
    ip -n outside address add 192.168.1.1/24 dev eth0`)
  await follow('docs/how-to/lan-address.md')
  await engine.sleeper('neighbor', 'services')
  // Docker joins the networks in any order at each start.
  for (const isRestarted of [false, true]) {
    if (isRestarted) await engine.mustDocker('restart', '-t', '0', 'home')
    await listening('home', 80)
    const address = await engine.address('home', 'services')
    t.regex((await engine.exec('home', 'ip', 'route')).stdout, /default via 10\.4\.0\.1 /)
    for (const port of [80, 81]) t.is(await fetchFrom('outside', lanAddress, port), 'served')
    t.true(await engine.reaches('home', '192.168.1.1'))
    t.true((await engine.exec('neighbor', 'nslookup', '-type=a', 'home.')).stdout.includes(address))
    for (const client of ['neighbor', 'host']) {
      t.is(await fetchFrom(client, address), 'served')
      t.is(await tryFrom(client, address, 81), 'timeout')
    }
    for (const client of ['outside', 'host'])
      t.is(await fetchFrom(client, hostAddress, 8080), 'served')
    t.regex(await tryFrom('host', lanAddress), /timeout|unreachable/)
    t.is(await tryFrom('outside', '192.168.1.2', 8080), 'timeout')
  }
})
