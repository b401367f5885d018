/** Tests of `midonet-netavark`: the requests that it rejects without an agent. */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { Readable } from 'node:stream'
import test from 'ava'
import { runNetavark } from '../../cli/cni/netavark.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

const network = { name: 'blue', subnets: [{ subnet: '10.9.0.0/24' }], options: null, routes: null }
const range = { host_port: 1, container_port: 1, protocol: 'tcp,udp', range: 3000 }

const withOwn = (own: object) => ({
  network: { ...network, dns_enabled: true },
  network_options: own,
})
const withPort = (port: object) => ({ network, port_mappings: [{ ...range, range: 1, ...port }] })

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
  ['options as a string', 'create', { ...network, options: 'org.midonet.router=a' }, /an object/],
  [
    'an option as a number',
    'create',
    { ...network, options: { 'org.midonet.mtu': 1 } },
    /a string/,
  ],
  ['subnets as an object', 'create', { ...network, subnets: {} }, /must be a list/],
  ['a subnet as a string', 'create', { ...network, subnets: ['10.9.0.0/24'] }, /an object/],
  ['internal as a string', 'create', { ...network, internal: 'true' }, /true or false/],
  ['a list as the request', 'setup', [], /not a JSON object/],
  ['container options as a list', 'setup', withOwn({ options: ['a'] }), /an object/],
  [
    "a network's option on a container",
    'setup',
    withOwn({ options: { 'org.midonet.mtu': '1400' } }),
    /mtu is unknown/,
  ],
  [
    'a guard that is no boolean',
    'create',
    { ...network, options: { 'org.midonet.require-policy': 'maybe' } },
    /true or false/,
  ],
  [
    'no list on a network that requires one',
    'setup',
    { network: { ...network, options: { 'org.midonet.require-policy': 'true' } } },
    /no list of its own/,
  ],
  ['aliases as a string', 'setup', withOwn({ aliases: 'db' }), /must be a list/],
  ['a range as a string', 'setup', withPort({ range: 'two' }), /an integer/],
  ['no host port', 'setup', withPort({ host_port: null }), /an integer/],
  ['a valid network without an agent', 'create', network, /start the agent/],
] as const)
  test(`netavark error: ${what}`, async (t) => {
    const { status, reply } = await call(command, input)
    t.is(status, 1)
    t.regex(JSON.stringify(reply), message)
  })

test('netavark reports invalid JSON and random requests as errors', async (t) => {
  const env = { MIDONET_RUN_DIR: '/nonexistent' }
  const { reply } = await runNetavark(['setup'], env, Readable.from(['{"network":']), '1.2.3')
  t.regex(JSON.stringify(reply), /not valid JSON/)
  const fields = ['network', 'network_options', 'port_mappings', 'subnets', 'options', 'routes']
  const request = fc.dictionary(fc.constantFrom(...fields), fc.jsonValue())
  await fc.assert(
    fc.asyncProperty(
      fc.constantFrom('create', 'setup', 'teardown'),
      request,
      async (command, more) => {
        const { status, reply } = await call(command, { ...network, network, ...more })
        return (
          status === 1 &&
          !/Cannot (read|convert)|is not (a function|iterable)/.test(JSON.stringify(reply))
        )
      },
    ),
    { numRuns: scaled(300) },
  )
})

test("a netavark that cannot pass a container's options causes a warning", async (t) => {
  const dir = mkdtempSync(`${tmpdir()}/midonet-netavark-`)
  const result = { interfaces: [], ips: [], routes: [] }
  const agent = createServer((_, response) => response.end(JSON.stringify({ result })))
  t.teardown(() => {
    agent.close()
    rmSync(dir, { recursive: true })
  })
  await once(agent.listen(`${dir}/agent.sock`), 'listening')
  const setUp = (own: object) =>
    runNetavark(
      ['setup', '/proc/self/ns/net'],
      { MIDONET_RUN_DIR: dir },
      Readable.from([JSON.stringify(withOwn(own))]),
      '1',
    )
  t.regex((await setUp({})).warning ?? '', /netavark before 1\.14/)
  t.like(await setUp({ options: null }), { status: 0, warning: undefined })
})
