/** Networks without IPv4, and a gateway for each address family. Both need Docker 28 or later. */

import {
  engine,
  fetchFrom,
  hostAddress6,
  network,
  outsideAddress6,
  shell,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await network('four', '--subnet', '10.1.0.0/24')
  await network('six', '--ipv4=false', '--ipv6', '--subnet', 'fd00:6::/64')
})

scenario('a network without IPv4 has egress and published ports', async (t) => {
  await webServer('solo', 'six', '-p', '18086:80')
  t.is(await fetchFrom('outside', hostAddress6, 18086), 'solo')
  t.is(await fetchFrom('host', '::1', 18086), 'solo')
  t.true(await engine.reaches('solo', outsideAddress6))
})

scenario('a container with a gateway for each family publishes by both', async (t) => {
  const responses = async () => [
    await fetchFrom('outside', hostAddress, 18087),
    await fetchFrom('outside', hostAddress6, 18087),
  ]
  await webServer('two', 'four', '--network', 'six', '-p', '18087:80')
  t.deepEqual(await responses(), ['two', 'two'])
  await engine.mustDocker('network', 'disconnect', 'six', 'two')
  // Docker does not wait for the host's rules to be removed. The agent's proxy then serves IPv6 clients.
  const rules = () => shell('nft list table inet midonet')
  await eventually(t, rules, (text) => !/dport 18087 .* dnat ip6/.test(text))
  await eventually(t, responses, ['two', 'two'])
  await engine.mustDocker('network', 'connect', 'six', 'two')
  t.deepEqual(await responses(), ['two', 'two'])
  await engine.mustDocker('rm', '-f', 'two')

  await engine.mustDocker('network', 'create', 'bridge4')
  await webServer('mixed', 'bridge4', '--network', 'six', '-p', '18087:80')
  t.deepEqual(await responses(), ['mixed', 'mixed'])
})

scenario('a container starts with an IPv6-only bridge, in any order of its networks', async (t) => {
  const flags = ['--ipv4=false', '--ipv6', '--subnet', 'fd00:b6::/64']
  await engine.mustDocker('network', 'create', ...flags, 'bridge6')
  const responses = async () => [
    await fetchFrom('outside', hostAddress, 18088),
    await fetchFrom('outside', hostAddress6, 18088),
  ]
  // Docker chooses the order at random.
  for (let round = 0; round < 10; round++) {
    await webServer('both', 'four', '--network', 'bridge6', '-p', '18088:80')
    await eventually(t, responses, ['both', 'both'])
    await engine.mustDocker('rm', '-f', 'both')
  }
  await webServer('alone', 'four', '-p', '18088:80')
  await eventually(t, responses, ['alone', 'alone'])
})
