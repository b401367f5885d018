/** Tests of `midonet-netavark`: the requests that it rejects without an agent. */
import { Readable } from 'node:stream'
import test from 'ava'
import { runNetavark } from '../../cli/cni/netavark.ts'

const network = { name: 'blue', subnets: [{ subnet: '10.9.0.0/24' }], options: null, routes: null }
const range = { host_port: 1, container_port: 1, protocol: 'tcp,udp', range: 3000 }

function call(command: string, input: object) {
  const env = { MIDONET_RUN_DIR: '/nonexistent' }
  return runNetavark([command], env, Readable.from([JSON.stringify(input)]), '1.2.3')
}

test('netavark info reports both versions', async (t) => {
  t.deepEqual(await call('info', {}), {
    status: 0,
    reply: { version: '1.2.3', api_version: '1.0.0' },
  })
})

for (const [what, command, input, message] of [
  ['an unknown command', 'add', {}, /must be info, create/],
  ['an unknown option', 'create', { ...network, options: { a: 'b' } }, /option a is unknown/],
  ['no subnet', 'create', { ...network, subnets: null }, /pass --subnet/],
  ['IPv6 without a subnet', 'create', { ...network, ipv6_enabled: true }, /an IPv6 subnet/],
  ['a DNS server', 'create', { ...network, network_dns_servers: ['10.9.0.9'] }, /--dns is not/],
  ['too many ports', 'setup', { network, port_mappings: [range] }, /at most 4096 ports/],
  ['a valid network without an agent', 'create', network, /start the agent/],
] as const)
  test(`netavark error: ${what}`, async (t) => {
    const { status, reply } = await call(command, input)
    t.is(status, 1)
    t.regex(JSON.stringify(reply), message)
  })
