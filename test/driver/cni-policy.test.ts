/** Network policies of CNI attachments: their keys, peer names, DNS server and CHECK. */
import test, { type ExecutionContext } from 'ava'
import { handleCni } from '../../driver/cni/cni.ts'
import { contents, contextOf, hostId } from './agent.ts'
import { FakeContainers } from './fake-container.ts'

const proxy = { nameservers: ['169.254.0.53'] }

async function start(t: ExecutionContext) {
  const context = await contextOf(t)
  await context.store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  const containers = new FakeContainers(context.links)
  const served: string[] = []
  const dns = { serve: async (netns: string) => void served.push(netns) }
  const settings = { context, openContainer: containers.open, dns }
  const call = async (command: string, container: string, keys: object, more: object = {}) => {
    const netns = { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 }
    const config = { subnet: '10.9.0.0/24', ...keys }
    const body = { command, network: 'blue', container, ifname: 'eth0', netns, config, ...more }
    const response = await handleCni(settings, body)
    return 'error' in response
      ? { result: undefined, ...response.error }
      : { code: 0, msg: '', result: response.result }
  }
  const policyOf = (container: string) =>
    context.store.list('endpoint').find(({ cni }) => cni?.container === container)?.policy
  return { store: context.store, call, policyOf, served }
}

const labels = (values: Record<string, string>) => ({
  args: {
    'org.apache.mesos': {
      network_info: {
        labels: { labels: Object.entries(values).map(([key, value]) => ({ key, value })) },
      },
    },
  },
})

test('CNI lists are strings or arrays, and a Mesos label replaces its key', async (t) => {
  const { call, policyOf, store } = await start(t)
  const before = contents(store)
  const keys = { ingress: 'Web:80, host', egress: ['db:5432', 'API.example.com.:443 internet'] }
  const egress = ['db:5432', 'api.example.com:443', 'internet']
  await call('ADD', 'a', keys)
  t.deepEqual(policyOf('a'), { ingress: ['web:80', 'host'], egress })
  const own = { 'org.midonet.ingress': 'none', 'org.midonet.observe': 'true' }
  await call('ADD', 'b', { ...keys, ...labels(own) })
  t.deepEqual(policyOf('b'), { ingress: [], egress, observes: true })
  t.like(await call('ADD', 'c', { observe: false }), { code: 0 }, 'the lists can change')
  t.is(policyOf('c'), undefined)
  for (const container of ['a', 'b', 'c']) await call('DEL', container, {})
  t.deepEqual(contents(store), before)
})

test('a CNI policy that cannot be applied fails ADD and leaves nothing', async (t) => {
  const { call, store } = await start(t)
  const before = contents(store)
  const six = { subnet: undefined, subnet6: 'fd00:9::/64' }
  for (const [keys, message] of [
    [{ egress: 'https://a.example/x' }, /^egress: invalid entry .*write a.example:443$/],
    [{ ingress: ['a.example:80'] }, /^ingress: .*only in an egress list/],
    [{ egress: [] }, /^egress: the list is empty; write none/],
    [{ egress: 443 }, /^egress: must be a string or a list/],
    [{ observe: 'maybe' }, /^observe: must be true or false/],
    [labels({ 'org.midonet.egress': 'db:0' }), /org.midonet.egress: invalid entry "db:0"/],
    [{ egress: 'none', securityGroups: 'web' }, /cannot have security groups together/],
    [{ egress: 'a.example', internal: true }, /an internal network cannot reach/],
    [{ egress: 'a.example', ...six, dns: proxy }, /DNS proxy at fd6d:6964:6f::53;/],
    [{ egress: 'none', dns: { nameservers: ['192.0.2.53'] } }, /remove the other servers/],
  ] as const) {
    const { code, msg } = await call('ADD', 'a', keys)
    t.is(code, 7, msg)
    t.regex(msg, message)
    if (!('args' in keys))
      t.regex((await call('STATUS', 'a', keys, { checksGroups: true })).msg, message)
  }
  t.deepEqual(contents(store), before)
})

test('only a CNI attachment whose lookups are restricted or observed gets the proxy', async (t) => {
  const { call, store } = await start(t)
  for (const [keys, dns] of [
    [{}, undefined],
    [{ ingress: 'none' }, undefined],
    [{ egress: 'any' }, undefined],
    [{ egress: 'none', internal: true }, undefined],
    [{ egress: 'none', dns: proxy }, proxy],
    [{ observe: true }, proxy],
  ] as const) {
    const name = `c${store.revision}`
    const { result } = await call('ADD', name, keys)
    t.deepEqual(result?.dns, dns, JSON.stringify(keys))
    t.is(store.list('endpoint')[0]?.usesDnsProxy, dns && true)
    await call('DEL', name, {})
  }
  const { result } = await call('ADD', 'side', { egress: 'none', isDefaultGateway: false })
  t.deepEqual(result?.routes, [{ dst: '169.254.0.53/32', gw: '10.9.0.1' }])
})

test('a CNI attachment without IPv4 gets the IPv6 address of the proxy for its names', async (t) => {
  const { call } = await start(t)
  const six = { subnet: undefined, subnet6: 'fd00:9::/64', isDefaultGateway: false }
  t.like((await call('ADD', 'a', { ...six, egress: 'a.example' })).result, {
    dns: { nameservers: ['fd6d:6964:6f::53'] },
    routes: [{ dst: 'fd6d:6964:6f::53/128', gw: 'fd00:9::1' }],
  })
  const own = { ...six, egress: '[fd00::53]:53/udp', dns: { nameservers: ['fd00::53'] } }
  t.like(await call('ADD', 'b', own), { code: 0, result: { dns: undefined } })
})

test('the names that CNI runtimes pass are peers, and start no DNS server', async (t) => {
  const { call, store, served } = await start(t)
  await call('ADD', 'server', { ingress: 'db shop-db db.other@blue' })
  const members = () => store.list('addressGroup').flatMap(({ addresses }) => addresses)
  const args = (text: string) => ({ args: `IgnoreUnknown=1;${text}` })
  for (const [keys, more, isPeer] of [
    [{}, args('K8S_POD_NAME=db;K8S_POD_NAMESPACE=db'), true],
    [{}, args('K8S_POD_NAME=db;K8S_POD_NAMESPACE=other'), true],
    [{}, args('K8S_POD_NAME=db;K8S_POD_NAMESPACE=third'), false],
    [{}, args('NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=db;NOMAD_NAMESPACE=default'), true],
    [{}, args('NOMAD_JOB_ID=shop/periodic-1;NOMAD_GROUP_NAME=db'), false],
    [{ runtimeConfig: { aliases: { blue: ['db'] } } }, {}, true],
    [{ runtimeConfig: { aliases: { red: ['db'] } } }, {}, false],
    [{}, { peerNames: ['a/b', 'db'] }, true],
  ] as const) {
    const name = `c${store.revision}`
    t.like(await call('ADD', name, keys, more), { code: 0 })
    t.is(members().length, isPeer ? 1 : 0, JSON.stringify([keys, more]))
    t.true(store.list('dockerName').every(({ withoutDns }) => withoutDns))
    await call('DEL', name, {})
    t.deepEqual(members(), [])
  }
  t.deepEqual(served, [])
})

test('CHECK reports a policy that differs from the configuration', async (t) => {
  const { call } = await start(t)
  const { result: previous } = await call('ADD', 'a', { egress: 'db:5432 host' })
  const check = async (keys: object) => (await call('CHECK', 'a', keys, { previous })).msg
  t.is(await check({ egress: ['host', 'DB:5432/tcp'], observe: false }), '')
  t.regex(
    await check({ egress: 'host' }),
    /^egress is "db:5432 host" on the attachment, but "host"/,
  )
  t.regex(await check({}), /but not set in the configuration; restart the container$/)
  t.regex(await check({ egress: 'db:5432 host', ingress: 'none' }), /^ingress is not set/)
  t.regex(await check({ egress: 'db:5432 host', observe: true }), /^observe is false/)
})
