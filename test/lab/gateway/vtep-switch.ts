/** Emulated hardware VTEPs, each in a network namespace. */
import { execFileSync } from 'node:child_process'
import { waitFor } from '../../wait.ts'
import { joinUnderlay, underlayOf } from '../hosts.ts'
import type { Stage } from '../stage.ts'
import { OvsdbServer, ovsShare } from './ovsdb-server.ts'

/**
 * Open vSwitch's emulator on its userspace datapath, at place `index` of the hosts' underlay.
 *
 *   hs-NAME1 ── swp1 ─────────────────────────┐
 *   hs-NAME2 ── VLAN 7 of br-vlan ── swp2 ── br0 ═ br-phy ═ under0
 */
export async function startEmulator(name: string, index: number): Promise<OvsdbServer> {
  const [namespace, tunnelIp] = [`hs-${name}`, underlayOf(index)]
  for (const end of ['', '1', '2']) execFileSync('ip', ['netns', 'add', `${namespace}${end}`])
  joinUnderlay(namespace, index)
  const server = await new OvsdbServer({ remote: 'ptcp:6640', tunnelIp, namespace }).start()
  await server.sh('ovs-vsctl --no-wait init')
  server.daemon('ovs-vswitchd', '--disable-system', '--pidfile')
  // Userspace reads frames as they are, so their senders must fill in the checksums.
  await server.sh(`ip netns exec hs-net ethtool -K hs-${index + 1} tx off
cable() {
  ip link add $1 type veth peer name eth0 mtu 1450 netns $2
  sysctl -qw net.ipv6.conf.$1.disable_ipv6=1
  ip link set $1 up; ip -n $2 link set eth0 up; ip netns exec $2 ethtool -K eth0 tx off
}
cable swp1 ${namespace}1; cable access ${namespace}2
for name in br-phy br0 br-vlan; do ovs-vsctl -t 30 add-br $name -- set bridge $name datapath_type=netdev; done
ovs-vsctl -t 30 add-port br-phy under0 -- add-port br0 swp1 -- add-port br-vlan access tag=7 \
  -- add-port br0 swp2 -- set interface swp2 type=patch options:peer=trunk \
  -- add-port br-vlan trunk -- set interface trunk type=patch options:peer=swp2
ip addr flush dev under0; ip link set under0 arp off
ip addr add ${tunnelIp}/24 dev br-phy; ip link set br-phy up; ip link set lo up`)
  server.daemon('/usr/bin/python3', `${ovsShare}/scripts/ovs-vtep`, 'br0')
  return server
}

/** The addresses of the switch and the server of `joinFastSwitch`. */
export const fastSwitch = {
  host: '192.168.78.1',
  tunnelIp: '192.168.78.9',
  server: '10.1.0.9',
} as const

/**
 * Binds a switch to the bridge red of a stage. A Linux VXLAN device in the namespace sw is both its data
 * plane and its server, for tests in which the emulator is too slow.
 */
export async function joinFastSwitch(stage: Stage, netns: string | number): Promise<OvsdbServer> {
  const { host, tunnelIp, server } = fastSwitch
  const mac = '02:00:00:00:09:09'
  execFileSync('ip', ['netns', 'add', 'hs-sw'])
  const database = await new OvsdbServer({
    remote: 'ptcp:6640',
    tunnelIp,
    namespace: 'hs-sw',
  }).start()
  await database.sh(`ip link add up0 type veth peer name sw0 netns ${netns}
ip addr add ${tunnelIp}/24 dev up0; ip link set up0 up
ip link add vx address ${mac} mtu 1450 type vxlan id 10000 dstport 4789 local ${tunnelIp} remote ${host}
ip addr add ${server}/24 dev vx; ip link set vx up; ip route add 10.2.0.0/24 via 10.1.0.1`)
  await stage.sh(`ip addr add ${host}/24 dev sw0; ip link set sw0 up`)
  const id = await stage.id()
  await stage.put('tunnelZone', { id: 'racks', encapsulation: 'vxlan' })
  await stage.put('zoneMember', { id: `racks_${id}`, zone: 'racks', host: id, address: host })
  await stage.put('vtep', { id: 'sw', managementIp: tunnelIp, zone: 'racks' })
  await stage.put('vtepBinding', {
    id: 'b',
    vtep: 'sw',
    physicalPort: 'swp1',
    vlan: 0,
    bridge: 'red',
  })
  const has = async (kind: string, text: string) => {
    const read = async () => JSON.stringify(await stage.ask('GET', `/v1/${kind}`))
    try {
      await waitFor(`a ${kind} with ${text}`, read, (objects) => objects.includes(text))
    } catch (error) {
      await database.close()
      throw error
    }
  }
  await has('vtepPort', tunnelIp)
  await database.sh(`vtep-ctl add-ucast-local mn-red ${mac} ${tunnelIp}`)
  await has('learnedMac', mac)
  return database
}
