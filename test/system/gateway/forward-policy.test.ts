/**
 * The FORWARD policy that the gateway sets, beside a host that is set up like Docker 29 with its nftables backend.
 * That backend adds no rule to iptables, and lists its bridges in a map.
 */

import { createInterface } from 'node:readline'
import test, { type ExecutionContext } from 'ava'
import { Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

/** Opens a machine that does not forward yet. */
async function openMachine(t: ExecutionContext) {
  const machine = await Engine.open()
  t.teardown(() => machine.close())
  const sh = async (script: string) => {
    const { code, stdout, stderr } = await machine.run('sh', '-ec', script)
    t.is(code, 0, `${script}: ${stderr}`)
    return stdout
  }
  const attach = (bridge: string, name: string, prefix: string) =>
    sh(`ip netns add ${name}; ip link add ${bridge} type bridge
      ip link add v-${name} master ${bridge} type veth peer name eth0 netns ${name}
      ip address add ${prefix}.1/24 dev ${bridge}; ip link set ${bridge} up; ip link set v-${name} up
      ip -n ${name} address add ${prefix}.2/24 dev eth0; ip -n ${name} link set eth0 up
      ip -n ${name} route add default via ${prefix}.1; ip -n outside route add ${prefix}.0/24 via ${hostAddress}`)
  const hasEgress = async (name: string, seconds = 10) => {
    const ping = ['busybox', 'ping', '-c', '1', '-W', String(seconds), outsideAddress]
    return (await machine.run('ip', 'netns', 'exec', name, ...ping)).code === 0
  }
  await sh('echo 0 >/proc/sys/net/ipv4/ip_forward')
  return { sh, attach, hasEgress, startGateway: () => startGateway(machine) }
}

function startGateway(machine: Engine) {
  const script = new URL('../../lab/programs/gateway-host.js', import.meta.url).pathname
  const { stdin, stdout } = machine.spawn(process.execPath, script)
  if (stdin === null || stdout === null) throw new Error('the gateway has no pipes')
  const responses = createInterface({ input: stdout })[Symbol.asyncIterator]()
  return async (line: string) => {
    stdin.write(`${line}\n`)
    return JSON.parse((await responses.next()).value)
  }
}

test("MidoNet's policy blocks neither a new bridge of Docker nor any after a cleanup", async (t) => {
  const { sh, attach, hasEgress, startGateway } = await openMachine(t)
  await sh(
    `nft 'add table ip docker-bridges; add map ip docker-bridges filter-forward-in-jumps { type ifname : verdict; }'`,
  )
  const request = startGateway()
  await request('settle')
  await attach('br-0123456789ab', 'first', '172.18.0')
  await attach('lan1', 'neighbor', '172.19.0')
  t.true(await hasEgress('first'))
  t.false(await hasEgress('neighbor', 1))
  const { left } = await request('remove')
  t.regex(left.join(), /^IPv4 forwarding stays on .* run: sysctl -w net\/ipv4\/ip_forward=0/)
  t.notRegex(await sh('iptables -S'), /mu\+/)
  await attach('br-ba9876543210', 'second', '172.20.0')
  t.true(await hasEgress('first'))
  t.true(await hasEgress('second'))
})

test('with an incompatible iptables, the host does not route for its LAN', async (t) => {
  const { sh, attach, hasEgress, startGateway } = await openMachine(t)
  await sh(`printf '#!/bin/sh\\necho "table filter is incompatible" >&2; exit 1\\n' >/run/iptables
    chmod +x /run/iptables; mount --bind /run/iptables "$(realpath /usr/sbin/iptables)"`)
  await attach('lan1', 'neighbor', '172.19.0')
  const request = startGateway()
  await request('settle')
  t.is((await sh('cat /proc/sys/net/ipv4/ip_forward')).trim(), '1')
  await attach('br-0123456789ab', 'first', '172.18.0')
  t.true(await hasEgress('first'))
  t.false(await hasEgress('neighbor', 1))
  await sh('nft flush ruleset')
  await eventually(t, () => sh('nft list tables'), /midonet-forward/)
  t.false(await hasEgress('neighbor', 1))
  const { left } = await request('remove')
  t.regex(left.join(), /^IPv4 forwarding stays on .* nft delete table ip midonet-forward$/)
  t.false(await hasEgress('neighbor', 1))
  await sh('nft delete table ip midonet-forward')
  t.true(await hasEgress('neighbor'), 'nothing else has blocked it')
})
