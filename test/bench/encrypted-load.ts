/**
 * Runs in a guest whose kernel has WireGuard. Compares TCP between two encrypting hosts with the kernel's bridge and
 * VXLAN: first over the same WireGuard interface, and then over IPsec as Docker's overlay driver configures it, in
 * transport mode with AES-GCM. Prints one line of JSON.
 */
import { randomBytes } from 'node:crypto'
import { statusOf, waitForEncryption } from '../lab/hosts/encryption.ts'
import { Hosts, hostName, sh, underlayOf } from '../lab/hosts.ts'
import { waitFor } from '../wait.ts'
import { bridgeInKernel, furnish, row, tcpStream } from './hosts.ts'

const mtu = 1390
/** A guest that counts instructions needs few rounds. */
const rounds = 3

const hosts = await Hosts.open({
  count: 2,
  startsInTurn: true,
  settings: { MIDONET_ENCRYPT: 'on' },
})
try {
  await waitForEncryption(hosts.stages)
  const statuses = await Promise.all(hosts.stages.map(statusOf))
  const inner = statuses.map(({ encryption }) => encryption?.address?.split('/')[0] ?? '')
  await furnish(hosts, mtu, inner)
  await hosts.synchronize()
  for (const server of ['b', 'q']) {
    hosts.of(server).spawn('ip', 'netns', 'exec', `hs-${server}`, 'iperf3', '-s')
    await waitFor('iperf3 to listen', () => hosts.in(server, 'ss -ltn'), /:5201/)
  }
  const wireGuard = await measure()
  await bridgeInKernel(mtu, [underlayOf(0), underlayOf(1)])
  addIpsec()
  console.log(JSON.stringify({ wireGuard, ipsec: await measure() }))
} finally {
  await hosts.close()
}

function measure() {
  const megabits = async (pair: Parameters<typeof tcpStream>[0]) => {
    const figure = 1000 * (await tcpStream(pair))
    console.log(`${pair.client} to ${pair.server}: ${figure.toFixed(1)} Mbit/s`)
    return figure
  }
  return row('', 'Mbit/s', 0, megabits, rounds)
}

function addIpsec(): void {
  const cipher = `aead 'rfc4106(gcm(aes))' 0x${randomBytes(20).toString('hex')} 64`
  const ends = (from: number) => `src ${underlayOf(from)} dst ${underlayOf(1 - from)}`
  for (const host of [0, 1]) {
    const xfrm = `ip -n ${hostName(host)} xfrm`
    for (const from of [0, 1])
      sh(`${xfrm} state add ${ends(from)} proto esp spi ${256 + from} mode transport ${cipher}`)
    const selector = `${ends(host)} proto udp dport 4790`
    sh(`${xfrm} policy add ${selector} dir out tmpl ${ends(host)} proto esp mode transport`)
  }
}
