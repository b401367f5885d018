/**
 * One host of tunnel-ovs.test.ts, run in its network namespace. It reads commands line by line and
 * acknowledges each. `KIND run` attaches a tunnel interface and the endpoint's veth, and installs the flows
 * between them. `KIND listen` omits the inbound flows, and prints the key of the first packet from the
 * tunnel, before and after `ct`. The process exits at the end of its input, and the kernel keeps forwarding.
 */
import { createInterface } from 'node:readline'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { ensureTunnelDevice, type TunnelDevice } from '../../datapath/linux/tunnel-device.ts'
import { openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { readField } from '../../packet/flow-key.ts'
import { formatKey, parseActions, parseKey } from '../../packet/text.ts'

const [local, remote] = process.argv.slice(2)
const kinds: readonly TunnelDevice['kind'][] = ['vxlan', 'gre', 'geneve']
const links = new NetlinkSocket(routeProtocol)
const datapath = openOvsDatapath()
const station = datapath.addPort('station').number

/** The vport of the kind's tunnel interface, which is the only one then. */
function takeIn(kind: TunnelDevice['kind']): number {
  for (const { id } of [...datapath.flows()]) datapath.remove(id)
  for (const port of datapath.ports()) if (port.number !== station) datapath.removePort(port.number)
  const name = `mn-${kind}`
  ensureTunnelDevice(links, { kind, name })
  // A second call reuses the existing interface.
  ensureTunnelDevice(links, { kind, name })
  const tunnel = datapath.addPort(name).number
  datapath.install(
    parseKey(`in_port(${station})`),
    parseActions(`set(tunnel(tun_id=0xabcd,src=${local},dst=${remote})),${tunnel}`),
  )
  return tunnel
}

function listen(tunnel: number): string {
  const end = Date.now() + 30_000
  const seen: string[] = []
  while (seen.length < 2 && Date.now() < end) {
    datapath.wait(200)
    datapath.receive(100, ({ packet, key, keyComplete }) => {
      if (key[0] !== tunnel || seen.length !== readField(key, 'recirculation')) return
      seen.push(`${formatKey(key)} ${keyComplete ? 'whole' : 'in part'}`)
      if (seen.length === 1)
        datapath.execute(packet, undefined, tunnel, parseActions('ct,recirc(1)'))
    })
  }
  return seen.join(', then ') || 'nothing came'
}

console.log('ready')
for await (const line of createInterface({ input: process.stdin })) {
  const [word, mode] = line.split(' ')
  const tunnel = takeIn(kinds.find((kind) => kind === word) ?? 'vxlan')
  if (mode === 'listen') {
    console.log('listening')
    console.log(listen(tunnel))
  } else {
    datapath.install(
      parseKey(`tunnel(tun_id=0xabcd,src=${remote}),in_port(${tunnel})`),
      parseActions(`${station}`),
    )
    console.log('forwarding')
  }
}
datapath.close()
links.close()
