/** Name resolution for Podman's containers on two hosts that share a store. */

import { Resolver } from 'node:dns/promises'
import test, { type ExecutionContext } from 'ava'
import { handleCni } from '../../driver/cni/cni.ts'
import { AttachmentNames } from '../../driver/dns/attachments.ts'
import type { Store } from '../../topology/store/store.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { eventually } from '../wait.ts'
import { contextOf, contextOn } from './agent.ts'
import { FakeContainers } from './fake-container.ts'
import { FakeLiveness } from './fake-liveness.ts'

/** Starts a host whose fake namespaces are all the namespace of the test. */
async function startHost(t: ExecutionContext, store: Store, host: string) {
  await store.transact((draft) => draft.put('host', { id: host, name: host }))
  const context = contextOn(store, host)
  const scope = scopeOf(t)
  const kernel = { filters: new Map<string, string>(), missing: new Set<string>(), nftError: '' }
  let current = ''
  const dns = new AttachmentNames(
    scope,
    context,
    {
      enter(sandbox, work) {
        current = sandbox.replace('/run/netns/', '')
        if (kernel.missing.has(current)) throw new RangeError('no such namespace')
        return work()
      },
      async nft(script) {
        kernel.filters.set(current, script)
        return { code: kernel.nftError === '' ? 0 : 1, stderr: kernel.nftError }
      },
    },
    new FakeLiveness(),
  )
  const settings = { context, openContainer: new FakeContainers(context.links).open, dns }
  const call = (command: string, container: string, more: object = {}) => {
    const netns = { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 }
    const config = { subnet: '10.9.0.0/24' }
    const request = { command, network: 'blue', container, ifname: 'eth0', netns, config }
    return handleCni(settings, { ...request, names: [container], ...more })
  }
  const resolverOf = (container: string) => {
    const resolver = new Resolver({ timeout: 2_000, tries: 1 })
    resolver.setServers([/dnat to (\S+)/.exec(kernel.filters.get(container) ?? '')?.[1] ?? ''])
    return (name: string) =>
      resolver.resolve4(name).then(
        (all) => all.sort().join(),
        (error) => String(error.code),
      )
  }
  return { scope, kernel, call, resolverOf }
}

test('Podman containers resolve each other across hosts, until DEL', async (t) => {
  const { store } = await contextOf(t)
  const [one, two] = [await startHost(t, store, 'one'), await startHost(t, store, 'two')]
  await one.call('ADD', 'web')
  await one.call('ADD', 'db1', { names: ['db1', 'db', 'DB'] })
  const resolve = one.resolverOf('web')
  t.is(await resolve('db.dns.podman'), '10.9.0.3', 'a local name is known when ADD returns')
  await two.call('ADD', 'db2', { names: ['db2', 'db'] })
  await two.call('ADD', 'other', { network: 'red', config: { subnet: '10.8.0.0/24' } })
  await eventually(t, () => resolve('db'), '10.9.0.3,10.9.0.4')
  t.is(await resolve('other'), 'ESERVFAIL')
  await two.call('DEL', 'db2')
  await eventually(t, () => resolve('db'), '10.9.0.3')
  await one.call('DEL', 'web')
  await eventually(t, () => resolve('db'), 'ECONNREFUSED')
  t.notRegex(one.kernel.filters.get('web') ?? '', /chain/)
})

test('a Podman container resolves the VIPs of its bridge', async (t) => {
  const { store } = await contextOf(t)
  const { call, resolverOf } = await startHost(t, store, 'one')
  await call('ADD', 'web')
  await store.transact((draft) => {
    const { bridge = '', router } = draft.list('network')[0] ?? {}
    draft.put('loadBalancer', { id: 'lb', router, adminUp: true })
    for (const [at, name] of ['api', 'web'].entries()) {
      const pool = `label:${name}`
      const common = { loadBalancer: 'lb', adminUp: true }
      const label = { bridge, project: 'shop', name }
      draft.put('balancerPool', { ...common, id: pool, peerNames: [`shop_${name}`, name], label })
      const vip = { pool, protocol: 'tcp', port: 0, persistence: 'none' } as const
      draft.put('vip', { ...common, ...vip, id: `${pool}:tcp`, address: `198.19.0.${at + 1}` })
    }
  })
  const resolve = resolverOf('web')
  for (const name of ['api', 'api.blue', 'shop_api.dns.podman'])
    await eventually(t, () => resolve(name), '198.19.0.1')
  t.deepEqual([await resolve('web'), await resolve('shop_web')], ['10.9.0.2', '198.19.0.2'])
})

test('an attachment without names gets no DNS server', async (t) => {
  const { store } = await contextOf(t)
  const { call, kernel } = await startHost(t, store, 'one')
  await call('ADD', 'plain', { names: undefined })
  await call('ADD', 'web')
  t.deepEqual([...kernel.filters.keys()], ['web'])
})

test('an ADD whose names cannot be served fails and leaves nothing behind', async (t) => {
  const { store } = await contextOf(t)
  const { call, kernel } = await startHost(t, store, 'one')
  kernel.nftError = 'not supported'
  t.regex(JSON.stringify(await call('ADD', 'web')), /nft: not supported; .*--disable-dns/)
  t.deepEqual([...store.list('endpoint'), ...store.list('dockerName')], [])
})

test('the DNS server releases a namespace that was removed without DEL', async (t) => {
  const { store } = await contextOf(t)
  const { call, scope, kernel, resolverOf } = await startHost(t, store, 'one')
  await call('ADD', 'web')
  kernel.missing.add('web')
  await call('ADD', 'db')
  t.is(await resolverOf('web')('db'), 'ECONNREFUSED')
  await eventually(t, () => codesOf(scope), ['dns-server-failed'])
  await call('DEL', 'web')
  await eventually(t, () => codesOf(scope), [])
})

test('STATUS checks the security groups only for a new Podman network', async (t) => {
  const { store } = await contextOf(t)
  const { call } = await startHost(t, store, 'one')
  const config = { securityGroups: 'web' }
  t.deepEqual(await call('STATUS', 'a', { config }), {})
  t.regex(
    JSON.stringify(await call('STATUS', 'a', { config, checksGroups: true })),
    /group web does not exist/,
  )
})
